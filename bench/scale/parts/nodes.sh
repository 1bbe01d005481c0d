# shellcheck shell=bash
# Idle packets, connections, and the log that 300 synced writes cause, in clusters of each size in NODES, "3 12" by
# default. The first is the base of the ratios. SETTLE is the seconds to wait first; the default outlasts idle connections.

# everywhere SCRIPT runs it on all nodes at once.
everywhere() {
  local pids=() pid
  for i in $(seq "$nodes"); do
    on "n$i" "$1" &
    pids+=($!)
  done
  for pid in "${pids[@]}"; do wait "$pid"; done
}
# total NAME prints the sum of a metric over all nodes and labels.
total() {
  everywhere "curl -sS --noproxy '*' http://127.0.0.1:7401/metrics | grep '^$1[ {]'" | awk '{ sum += $NF } END { printf "%.0f\n", sum }'
}
# packets prints how many a node sends in a second, on average and at most.
packets() {
  local sample="cat /proc/uptime /proc/net/dev"
  everywhere "{ $sample; sleep 20; $sample; } | tr : ' ' |
    awk 'NF == 2 { t[++i] = \$1 } NF == 17 && \$1 != \"lo\" { p[i] += \$11 } END { print (p[2] - p[1]) / (t[2] - t[1]) }'" |
    awk '{ sum += $1; if ($1 > most) most = $1 } END { printf "%.1f %.0f\n", sum / NR, most }'
}

first=''
for nodes in ${NODES:-3 12}; do
  up --nodes "$nodes" --timeout 10m
  on n1 'unum volume create work >/dev/null && touch /unum/work/f'
  sleep "${SETTLE:-80}"
  sent=$(packets)
  read -r mean most <<<"$sent"
  row "$nodes idle nodes: packets a second from each, and from the busiest; connections of each" "$mean; $most; $(($(total unum_rpc_connections) / nodes))"
  before=$(total unum_group_log_bytes)
  on n1 'dd if=/dev/urandom of=/unum/work/f bs=4k count=300 oflag=dsync status=none && sleep 1'
  log=$(($(total unum_group_log_bytes) - before))
  if [ -z "$first" ]; then
    first=$nodes first_mean=$mean first_log=$log
  else
    row "idle packets for each node, $nodes nodes against $first" "$(ratio "$mean" "$first_mean")" "1.5 times"
    row "log bytes for the same work, $nodes nodes against $first" "$(ratio "$log" "$first_log")" "1.7 times"
  fi
  down
done
