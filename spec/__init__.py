"""The specifications, and the checks of ``make proof``. See docs/consensus/protocol.md."""
