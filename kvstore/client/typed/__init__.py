"""How `Codec.of` stores values. Only `Codec.of` imports this package, because pydantic is slow to
import."""
