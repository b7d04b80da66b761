"""The duration of every bulk transfer over a long link, beside a plain TCP copy and etcd."""
