"""Commands, queries and watches: their base classes, encoding, calls and rejections.

The built-in requests belong here too, with the tables that they keep beside the user's state:
idempotency keys, the outbox and the marks of edges. Nothing here knows how that state is stored.
"""

# Earlier releases have these at this path. Their reference names the three base classes by it, and
# benchmarks and upgrade tests that also run with those releases use the others.
from statemachines.typed.requests.base import Command as Command
from statemachines.typed.requests.base import Encoding as Encoding
from statemachines.typed.requests.base import Query as Query
from statemachines.typed.requests.base import Watch as Watch
from statemachines.typed.requests.base import encode as encode
