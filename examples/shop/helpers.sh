# start NAME REPLICA_PORT HTTP_PORT: run the shop, with its data in the directory NAME
start() {
    PAXOS_DATA=$1 PAXOS_URL=tcp://127.0.0.1:$2 uvicorn app:app --port $3 >>$1.log 2>&1 &
    echo $! >$1.pid
}

# stop NAME: ask the process to exit, and wait until it has
stop() {
    kill $(cat $1.pid) && { wait $(cat $1.pid) || true; }
}

# ready HTTP_PORT: wait until the shop answers. If it never does, read NAME.log
ready() {
    until curl -fso /dev/null localhost:$1/orders; do sleep 0.2; done
}

# post URL [CURL_OPTION...]: send a POST request, and print the response
post() {
    curl -s -X POST -w '\n' "$@"
}
