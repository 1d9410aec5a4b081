"""Operations on keys as plain objects, shared by clients, transactions, RPCs and commands.

Start with `operation`, which defines each operation once: its arguments, validation, encoding and
result. `transaction` combines several operations. `arguments` validates what callers pass in.
"""

from kvstore.operations.arguments import Ttl as Ttl
from kvstore.operations.operation import Append as Append
from kvstore.operations.operation import Delete as Delete
from kvstore.operations.operation import DeleteResult as DeleteResult
from kvstore.operations.operation import Get as Get
from kvstore.operations.operation import Increment as Increment
from kvstore.operations.operation import Operation as Operation
from kvstore.operations.operation import Put as Put
from kvstore.operations.operation import PutResult as PutResult
from kvstore.operations.operation import Touch as Touch
from kvstore.operations.transaction import Compare as Compare
from kvstore.operations.transaction import OperationResult as OperationResult
from kvstore.operations.transaction import RelationName as RelationName
from kvstore.operations.transaction import TransactionResult as TransactionResult
