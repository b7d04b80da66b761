"""Monitoring: Prometheus metrics, health and readiness probes, the dashboard, and systemd."""
