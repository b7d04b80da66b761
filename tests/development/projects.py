"""Nodes in development mode that run edited copies of the shop."""

import importlib.util
import sys
from contextlib import contextmanager
from itertools import count

import paxos
from paxos import typed
from tests.development.shop_source import SHOP, edit

_numbers = count()


class Project:
    """A directory with edited copies of the shop, and the data of their node."""

    def __init__(self, directory, url, monkeypatch):
        self.directory, self.url, self._monkeypatch = directory, url, monkeypatch
        self.data = directory / "data"

    def load(self, *pairs):
        path = self.directory / f"shop{next(_numbers)}.py"
        path.write_text(edit(SHOP, *pairs))
        spec = importlib.util.spec_from_file_location("edited_shop", path)
        module = importlib.util.module_from_spec(spec)
        self._monkeypatch.setitem(sys.modules, spec.name, module)
        spec.loader.exec_module(module)
        return module

    def open(self, machines, **options):
        options = {"data": self.data, "url": self.url, "dev": True, **options}
        return paxos.blocking.open_node(machines=machines, **options)

    @contextmanager
    def run(self, *pairs, **options):
        """Run the edited shop, and yield its module, its typed client and the node."""
        code = self.load(*pairs)
        with self.open({"shop": code.machine}, **options) as node:
            yield code, typed.BlockingClient(node.client, "shop"), node

    def seed(self, *pairs, **options):
        """Place an order that the edits would refuse, and one that crashes."""
        with self.run(*pairs, **options) as (code, shop, _):
            shop.submit(code.Restock("lamp", 9))
            order = shop.submit(code.Buy("ann", "lamp"), key="cart-1")
            try:
                shop.submit(code.Buy("ann", "sofa"))
            except paxos.CommandCrashed:
                return order
        raise AssertionError("the KeyError is gone")

    def orders(self, *pairs, **options):
        with self.run(*pairs, **options) as (code, shop, _):
            return shop.read(code.Orders())

    def files(self):
        paths = (each for each in self.data.rglob("*") if each.is_file() and each.name != "lock")
        return {str(each.relative_to(self.data)): each.read_bytes() for each in paths}
