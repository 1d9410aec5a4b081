"""A shop whose products, orders and settings are typed models in kvstore."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Annotated

from fastapi import Depends, FastAPI, HTTPException, Request
from pydantic import BaseModel, Field

from kvstore import AsyncClient, AsyncLive, AsyncTransaction, Codec


class Product(BaseModel):
    """Something that the shop sells."""

    stock: int = 0


class Order(BaseModel):
    """A customer's order of one product."""

    product: str
    count: int = Field(gt=0)


class Settings(BaseModel):
    """What an operator can change while the shop runs."""

    order_count_max: int = 10


@dataclass
class Store:
    """One process's client, and its views of the shop's keys."""

    kv: AsyncClient
    products: AsyncClient[Product]
    orders: AsyncClient[Order]
    config: AsyncLive[Settings]


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    """Connects to the cluster that KVSTORE_ENDPOINTS names, and follows the settings."""
    async with AsyncClient.from_env() as client:
        kv = client.prefixed("shop/")
        products = kv.prefixed("product/").with_codec(Codec.of(Product))
        orders = kv.prefixed("order/").with_codec(Codec.of(Order))
        async with kv.prefixed("config/").with_codec(Codec.of(Settings)).live() as config:
            app.state.store = Store(kv, products, orders, config)
            yield


async def get_store(request: Request) -> Store:
    """Returns the store that `lifespan` has opened."""
    store: Store = request.app.state.store
    return store


app = FastAPI(lifespan=lifespan)
ShopStore = Annotated[Store, Depends(get_store)]


@app.post("/products/{name}/deliveries")
async def deliver(name: str, count: Annotated[int, Field(gt=0)], store: ShopStore) -> Product:
    """Adds to the stock of a product. `update` loses none of several concurrent deliveries."""
    return await store.products.update(
        name, lambda old: Product(stock=(old or Product()).stock + count)
    )


@app.get("/products")
async def list_products(store: ShopStore) -> dict[str, Product]:
    """Returns the first hundred products."""
    return {name.decode(): product async for name, product in store.products.scan(limit=100)}


@app.put("/orders/{order_id}")
async def place_order(order_id: str, order: Order, store: ShopStore) -> Order:
    """Stores an order and takes it from the stock, or does neither. A retry changes nothing."""
    settings = store.config.get("settings", Settings())  # from memory, without a request
    if order.count > settings.order_count_max:
        raise HTTPException(422, f"order at most {settings.order_count_max}")

    async def place(txn: AsyncTransaction) -> Order:
        orders, products = txn.using(store.orders), txn.using(store.products)
        if (placed := await orders.get(order_id)) is not None:
            return placed
        product = await products.get(order.product)
        if product is None or product.stock < order.count:
            raise HTTPException(409, "sold out")
        products.put(order.product, Product(stock=product.stock - order.count))
        orders.put(order_id, order)
        return order

    return await store.kv.run(place)
