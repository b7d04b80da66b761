"""Fleet management: schema validation, site status reports and staged rollouts."""
