# The shop under Docker Compose.
save_logs() { docker compose logs --timestamps; }
paxos() { docker compose exec -T node-1 paxos "$@"; }
cd "$SHOP/deploy"

step "build and start"
follow image /repository
follow secret .
follow compose-start .
docker compose up --wait
start_customer 127.0.0.1:800{1,2,3}

step "a broken release stops at the first replica"
break_code
others=$(docker compose ps --quiet node-2 node-3)
TIMEOUT=15 prints 'rollout stopped.*node-1' fails follow compose-rollout .
[[ $(docker compose ps --quiet node-2 node-3) == "$others" ]]
repair_code

step "roll out a migration"
add_migration
follow compose-rollout .
retry prints 'version 3 in force' paxos status --check

step "lose a volume"
docker compose kill node-2
docker compose rm --force node-2
docker volume rm shop_data-2
docker compose up --wait node-2
retry is_replaced paxos
check_orders
docker compose down

step "standalone replicas"
cd /repository/examples/deploy
follow secret .
follow compose-start .
docker compose up --wait
paxos config put fps 25
./rollout.sh compose
prints '^25$' paxos config get fps

step "lose all volumes"
docker compose down --volumes
docker compose up --detach
retry prints 'every peer is empty.*paxos bootstrap' fails paxos status
