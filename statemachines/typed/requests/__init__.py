"""Commands, queries and watches: their base classes, encoding, calls and rejections.

The built-in requests belong here too, with the tables that they keep beside the user's state:
idempotency keys, the outbox and the marks of edges. Nothing here knows how that state is stored.
"""

# The benchmarks and upgrade tests also run with earlier releases, which have these at this path.
from statemachines.typed.requests.base import Encoding as Encoding
from statemachines.typed.requests.base import encode as encode
