"""Middleware and error responses for web services, with no dependency on a framework.

Example::

    app = paxos.web.Bookmarks(app)  # now a read with max_age includes the user's own writes
"""

from paxos.web.middleware import Bookmarks, WSGIBookmarks
from paxos.web.statuses import error_response

__all__ = ["Bookmarks", "WSGIBookmarks", "error_response"]
