"""One FastAPI service on embedded replicas, and on PostgreSQL with SQLAlchemy and asyncpg."""
