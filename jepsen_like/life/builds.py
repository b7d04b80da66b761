"""The deployable builds of the shop, as edits of one source file."""

from __future__ import annotations

import re
from dataclasses import asdict, dataclass
from pathlib import Path

SOURCE = Path(__file__).parent / "programs" / "shop.py"
_LAST_FIELD = "    timers: int = 0\n"


@dataclass(frozen=True, slots=True)
class Build:
    """The values of the constants in ``programs/shop.py``.

    Attributes:
        oldest_version: The oldest state machine version that the build can run.
        version: The newest. Each version adds a field to ``Sale``, and migrates every sale.
        loop_migrations_through: Later versions migrate with ``convert_each`` instead of a loop.
        has_vouchers: Whether the build has the command ``SellVoucher``.
    """

    oldest_version: int = 1
    version: int = 1
    loop_migrations_through: int = 1
    has_vouchers: bool = True

    def install(self, parent: Path) -> Path:
        """Write the module ``shop`` into a directory below ``parent``, and return the directory."""
        constants = asdict(self)
        directory = parent / "-".join(map(str, constants.values()))
        if not directory.exists():
            text = SOURCE.read_text(encoding="utf-8")
            for name, value in constants.items():
                text = re.sub(f"(?m)^{name.upper()} = .*", f"{name.upper()} = {value}", text)
            fields = "".join(f"    note_{n}: int = 0\n" for n in range(2, self.version + 1))
            directory.mkdir(parents=True)
            text = text.replace(_LAST_FIELD, _LAST_FIELD + fields)
            (directory / "shop.py").write_text(text, encoding="utf-8")
        return directory
