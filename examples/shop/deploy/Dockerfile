# The shop's image. Build the library's image first (examples/deploy/Dockerfile), and then, beside app.py:
#
#   docker build -t shop:1 -f deploy/Dockerfile .
FROM multipaxos:2.0.0
USER 0
RUN pip install --no-cache-dir fastapi uvicorn
WORKDIR /opt/shop
COPY *.py ./
USER 10001
CMD ["uvicorn", "app:app", "--host", "0.0.0.0", "--timeout-graceful-shutdown", "15"]
