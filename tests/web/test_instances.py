"""Users who alternate between three instances of a service, with and without bookmarks."""

import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from types import SimpleNamespace

import httpx
import pytest
from anyio.from_thread import start_blocking_portal

import paxos
from tests.browser import Browser, needs_browser
from tests.waiting import wait_until
from tests.web import services
from tests.web.lagging_cluster import NODES, LaggingCluster

pytestmark = pytest.mark.slow

PAUSE_S = 0.15
"""How long a replica stays paused after a read has begun. A stale read returns much sooner."""


@contextmanager
def run_instances(directory, framework, has_bookmarks, **options):
    """Yield a cluster, and the URL of the instance at each of its nodes."""
    with ExitStack() as stack:
        portal = stack.enter_context(start_blocking_portal())
        cluster = LaggingCluster(
            directory, lambda open_node: portal.wrap_async_context_manager(open_node())
        )
        stack.enter_context(closing(cluster)).start(*NODES)
        urls = {}
        for node, url in cluster.file.urls.items():
            if framework == "fastapi":  # embedded
                get_client = partial(lambda node: cluster.nodes[node].client, node)
            else:  # these clients outlive the restore
                peers = list(cluster.file.urls.values())
                client = stack.enter_context(paxos.blocking.open_client(peers, near=url))
                get_client = partial(lambda client: client, client)
            app = getattr(services, f"{framework}_app")(get_client, has_bookmarks, **options)
            is_asgi = framework in ("fastapi", "django_asgi")
            server = services.serve_asgi(app, portal) if is_asgi else services.serve_wsgi(app)
            urls[node] = stack.enter_context(server)
        yield SimpleNamespace(cluster=cluster, urls=urls)


class User(httpx.Client):
    """Keeps cookies, which belong to the host and so reach every instance."""

    def __init__(self, urls):
        super().__init__(timeout=60, verify=False)  # loading certificates is slow
        self._urls = urls

    def call(self, method, node, **parameters):
        def attempt():
            response = self.request(method, f"{self._urls[node]}/values/ann", params=parameters)
            assert response.status_code in (200, 503, 504), response.text
            return response if response.status_code == 200 else None

        return wait_until(attempt).json()

    def read(self, node):
        return self.call("GET", node)["value"]


def prepare_pause(cluster, urls):
    """Return the leader and both followers, once each could serve a bounded read alone."""
    with User(urls) as user:
        for node in NODES:
            user.read(node)
    leader = cluster.leader()
    return leader, *(node for node in NODES if node != leader)


def find_violations(cluster, urls):
    """Ann writes rising numbers, and Bob only reads them. Return what went wrong, by phase."""
    violations, numbers = set(), iter(range(1, 1000))

    def alternate(phase, ann, bob):
        for writer in cluster.nodes:
            ann.call("PUT", writer, value=(number := next(numbers)))
            seen = 0
            for node in cluster.nodes:
                if ann.read(node) != number:
                    violations.add((phase, "missed own write"))
                if (value := bob.read(node) or 0) < seen:
                    violations.add((phase, "went back in time"))
                seen = value

    def pause(phase, ann, bob):
        for position in (1, 2):
            roles = prepare_pause(cluster, urls)
            leader, behind = roles[0], roles[position]
            with ThreadPoolExecutor() as pool, cluster.paused(behind):
                ann.call("PUT", leader, value=(number := next(numbers)))
                wait_until(lambda: bob.read(leader) == number)  # noqa: B023
                own, other = pool.submit(ann.read, behind), pool.submit(bob.read, behind)
                wait([own, other], PAUSE_S)
            if own.result() != number:
                violations.add((phase, "missed own write"))
            if other.result() != number:
                violations.add((phase, "went back in time"))

    with User(urls) as ann, User(urls) as bob:
        ann.call("PUT", 1, value=0)
        cluster.back_up()
        alternate("start", ann, bob)
        pause("start", ann, bob)

        cluster.stop(leader := cluster.leader())
        alternate("failover", ann, bob)
        cluster.start(leader)
        pause("failover", ann, bob)

        cluster.restore()
        assert ann.read(1) == 0  # her bookmark is from the old cluster, and far ahead
        pause("restore", ann, bob)
        alternate("restore", ann, bob)
    return violations


FRAMEWORKS = ["fastapi", "flask", "django_wsgi", "django_asgi"]


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_users_never_miss_their_write_or_go_back_in_time(tmp_path, framework):
    with run_instances(tmp_path, framework, has_bookmarks=True) as service:
        assert find_violations(service.cluster, service.urls) == set()


@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_same_users_without_the_middleware_do_both(tmp_path, framework):
    with run_instances(tmp_path, framework, has_bookmarks=False) as service:
        violations = find_violations(service.cluster, service.urls)
    assert {what for _, what in violations} == {"missed own write", "went back in time"}


@needs_browser
@pytest.mark.parametrize("has_bookmarks", [True, False])
def test_browser_sees_its_last_write_at_a_paused_instance_only_with_bookmarks(
    tmp_path, has_bookmarks
):
    cookies, has_arrived = [], threading.Event()

    def on_read(request):
        if "Chrome" in request.headers["user-agent"]:
            cookies.extend(request.cookies)
            has_arrived.set()

    with run_instances(tmp_path, "fastapi", has_bookmarks, on_read=on_read) as service:
        leader, behind, _ = prepare_pause(service.cluster, service.urls)
        url = f"{service.urls[leader]}/burst?next={service.urls[behind]}/values/ann"
        with ThreadPoolExecutor() as pool, service.cluster.paused(behind):
            page = pool.submit(
                Browser(tmp_path).visit, url, "--dump-dom", "--virtual-time-budget=60000"
            )
            wait_until(lambda: has_arrived.is_set() or page.done())
            wait([page], PAUSE_S if has_bookmarks else None)
    assert ('{"value":777}' if has_bookmarks else '{"value":null}') in page.result()
    assert len(cookies) == has_bookmarks  # the last write has deleted those of the burst
