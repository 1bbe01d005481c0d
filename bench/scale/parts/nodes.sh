# shellcheck shell=bash
# Clusters of each size in NODES, "3 12" by default; the first is the base of the ratios. It measures idle packets, and
# the log and CPU that synced writes cause. It then adds two volumes for each node, and compares the idle cluster with
# unum sim storage. SETTLE is the seconds to wait before idle figures; the default outlasts idle connections.

# everywhere SCRIPT runs it on all nodes at once.
everywhere() {
  local pids=() pid
  for i in $(seq "$nodes"); do
    on "n$i" "$1" &
    pids+=($!)
  done
  for pid in "${pids[@]}"; do wait "$pid"; done
}
# sum PATTERN prints a script that prints a node's sum of the metrics that match.
sum() { echo "curl -sS --noproxy '*' http://127.0.0.1:7401/metrics | awk -v OFMT=%.3f '/^$1/ { s += \$NF } END { print s + 0 }'"; }
total() { everywhere "$(sum "$1")" | awk '{ s += $1 } END { printf "%.0f\n", s }'; }
spread() { everywhere "$(sum "$1")" | sort -n | awk 'NR == 1 { least = $1 } END { printf "%d-%d\n", least, $1 }'; }
# rates SCRIPT prints, for each number that the script prints, how fast it grows on average and at most, in a second.
rates() {
  local sample="cut -d' ' -f1 /proc/uptime; $1"
  everywhere "echo \$($sample; sleep 20; $sample)" | awk '
    { n = NF / 2; for (i = 2; i <= n; i++) { r = ($(n + i) - $i) / ($(n + 1) - $1); s[i] += r; if (r > most[i]) most[i] = r } }
    END { for (i = 2; i <= n; i++) printf "%.1f %.0f ", s[i] / NR, most[i]; print "" }'
}
packets="tr : ' ' </proc/net/dev | awk 'NF == 17 && \$1 != \"lo\" { s += \$11 } END { print s }'"
# daemons prints the CPU microseconds of all daemons so far. It asks the kernel, because a scrape costs more than the work.
daemons() { (cd /proc && cat "${daemon_pids[@]/%//stat}") | awk -v hz="$(getconf CLK_TCK)" '{ s += $14 + $15 } END { printf "%.0f\n", s * 1e6 / hz }'; }
now() { echo $((${EPOCHREALTIME/[.,]/})); }

first=''
for nodes in ${NODES:-3 12}; do
  up --nodes "$nodes" --timeout 10m
  on n1 'unum volume create work >/dev/null && touch /unum/work/f'
  sleep "${SETTLE:-80}"
  read -r mean most <<<"$(rates "$packets")"
  row "$nodes idle nodes: packets a second from each, and from the busiest; connections of each" "$mean; $most; $(($(total unum_rpc_connections) / nodes))"

  before=$(total 'unum_group_log_bytes')
  on n1 'dd if=/dev/urandom of=/unum/work/f bs=4k count=300 oflag=dsync status=none && sleep 1'
  log=$(($(total 'unum_group_log_bytes') - before))

  mapfile -t daemon_pids < <(for node in $(everywhere 'readlink /proc/self/ns/pid'); do
    for pid in $(pgrep -f "^unum (up|join) "); do [ "$(readlink "/proc/$pid/ns/pid")" != "$node" ] || echo "$pid"; done
  done)
  [ "${#daemon_pids[@]}" -ge "$nodes" ] || { echo "found only ${#daemon_pids[@]} daemons" >&2; exit 1; }
  spent=$(daemons) && sleep 10 && idle=$((($(daemons) - spent) / 10))
  spent=$(daemons) began=$(now)
  on n1 'dd if=/dev/urandom of=/unum/work/f bs=4k count=2000 oflag=dsync status=none'
  write=$((($(daemons) - spent - idle * ($(now) - began) / 1000000) / 2000))
  row "$nodes nodes: CPU of all daemons for an idle second; for a synced write, beyond that" "$((idle / 1000)) ms; $write µs"
  if [ -z "$first" ]; then
    first=$nodes first_mean=$mean first_log=$log first_write=$write
  else
    row "idle packets for each node, $nodes nodes against $first" "$(ratio "$mean" "$first_mean")" "1.5 times"
    row "log bytes for the same work, $nodes nodes against $first" "$(ratio "$log" "$first_log")" "1.7 times"
    row "CPU for the same work, $nodes nodes against $first" "$(ratio "$write" "$first_write")"
  fi

  volumes=$((2 * nodes))
  on n1 "seq -f v%g 3 $volumes | xargs -n 1 -P 4 unum volume create >/dev/null"
  sleep "${SETTLE:-80}"
  read -r raft raft_most load load_most gossip gossip_most <<<"$(rates "$(sum 'unum_rpc_casts_total.*"raft"'); $(sum 'unum_rpc_(calls|served)_total.*"load.exchange"'); $(sum 'unum_rpc_casts_total.*"gossip"')")"
  predicted=$("$U" sim storage --fresh --nodes "$nodes" --domains "$nodes" --volumes "$volumes" --files 0)
  simulated() { awk -v kind="$1" '$1 == kind { printf "%.1f; %.0f", $2, $3 }' <<<"$predicted"; }
  what="$nodes nodes, $volumes volumes:"
  row "$what Raft messages a second from each, and from the busiest" "$raft; $raft_most" "simulated: $(simulated raft)"
  row "$what load messages" "$load; $load_most" "simulated: $(simulated load)"
  row "$what gossip messages" "$gossip; $gossip_most" "simulated: $(simulated gossip)"
  row "$what replicas on a node, with that of the cluster state" "$(spread unum_group_replicas)" \
    "simulated: $(awk '$1 == "start" { split($(NF - 4), n, "-"); print n[1] + 1 "-" n[2] + 1 }' <<<"$predicted")"
  row "$what volumes that a node leads" "$(spread 'unum_vice_leading')" "simulated: $(awk '/^Each node leads/ { print $4 }' <<<"$predicted")"
  down
done
