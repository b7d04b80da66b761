"""The edge: a site's partial copy of the configuration store, which also works offline."""
