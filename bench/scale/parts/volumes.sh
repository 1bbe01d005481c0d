# shellcheck shell=bash disable=SC2154
# Three nodes with VOLUMES idle volumes, 10,000 by default: what they cost, the commands that visit them all, a restart,
# and the loss of a node while a few of its volumes are in use. IDLE is the seconds over which the idle cost is taken.

volumes=${VOLUMES:-10000} idle=${IDLE:-30}
# took NODE SCRIPT prints the seconds that the script takes there.
took() { on "$1" "set -o pipefail; t=\$(date +%s%N); { $2; } >/dev/null; echo \$((\$(date +%s%N) - t))" | awk '{ printf "%.2f s\n", $1 / 1e9 }'; }
# each METRIC FACTOR prints a metric of all three nodes.
each() { for n in n1 n2 n3; do metric $n "$@"; done | xargs; }
all_cpu() { each process_cpu_seconds_total 1000 | awk '{ print $1 + $2 + $3 }'; }
packets() { on n2 'cat /proc/net/dev' | tr : ' ' | awk 'NF == 17 && $1 != "lo" { p += $11 } END { print p }'; }
# asleep NODE... succeeds if those nodes know every volume's leader, and tick almost no group.
asleep() {
  for n in "$@"; do
    [ "$(metric "$n" unum_group_leaderless)" = 0 ] && [ "$(metric "$n" unum_group_awake)" -le 12 ] || return 1
    [ "$(metric "$n" 'unum_group_replicas{role="follower"}')" -ge $((volumes + 2 - $(metric "$n" 'unum_group_replicas{role="leader"}'))) ] || return 1
  done
}
settle() { await 600 eval "sleep 1; asleep $*"; }
# idle_cost WHEN [GOAL]
idle_cost() {
  local began=$EPOCHREALTIME used sent
  used=$(all_cpu) sent=$(packets)
  sleep "$idle"
  used=$(($(all_cpu) - used)) sent=$(($(packets) - sent))
  row "$1: CPU, memory and packets a second of a node" "$(echo "$EPOCHREALTIME $began $used $sent $(each process_resident_memory_bytes 9.537e-7)" |
    awk '{ t = $1 - $2; printf "%.1f %% of a core; %d, %d and %d MiB; %.0f", $3 / 30 / t, $5, $6, $7, $4 / t }')" "${2:-}"
}

CGO_ENABLED=0 go build -o "$work/volumes" ./bench/scale/volumes
up --nodes 3 --disk-size 2G
before=$(all_cpu)
seconds=$(took n1 "$work/volumes create $volumes")
row "creating $volumes volumes, 48 at a time; CPU of all nodes for each" "$seconds; $((($(all_cpu) - before) / volumes)) ms"
settle n1 n2 n3
sleep 45 # the last leaderships and clients end, and the daemons return memory
idle_cost "$volumes idle volumes" "5 %; 300 MiB"

seconds=$(took n2 "[ \$(ls -l /unum | grep -c ' v[0-9]*$') = $volumes ]")
row "\`ls -l /unum\`; volumes with a session and awake groups afterwards" "$seconds; $(($(metric n2 unum_venus_volumes) - 1)); $(metric n2 unum_group_awake)"
for command in "volume list" df "volume snapshots" status; do
  seconds=$(took n2 "unum $command")
  row "\`unum $command\`" "$seconds"
done
seconds=$(took n3 "echo x > /unum/v1/f && sync /unum/v1/f")
row "first synced write to a sleeping volume" "$seconds"

began=$SECONDS
lab restart n3 >/dev/null
healthy=$((SECONDS - began))
settle n1 n2 n3
row "restart of a daemon: until it is healthy; until all volumes sleep; its CPU" "$healthy s; $((SECONDS - began)) s; $(metric n3 process_cpu_seconds_total) s"

# Of the volumes that n1 leads, the last five would elect last if use did not count. Open files need no root volume.
mapfile -t used < <(on n2 'unum volume list' | awk '$6 == "n1" && $2 != "root" { print $2 }' | tail -5)
led=$(metric n1 unum_vice_leading)
on n2 "for v in ${used[*]}; do exec {fd}>/unum/\$v/f; echo x >&\$fd; fds+=(\$fd); done; sleep 3; touch $work/held
  until [ -e $work/killed ]; do sleep 0.1; done
  for fd in \${fds[*]}; do echo y | dd conv=fsync status=none >&\$fd; done" &
writer=$!
await 60 test -e "$work/held"
began=$SECONDS
lab kill n1 >/dev/null
touch "$work/killed"
wait $writer
seconds="$((SECONDS - began)) s"
left=$(($(metric n2 unum_vice_leading) + $(metric n3 unum_vice_leading)))
await 600 eval "sleep 1; [ \$((\$(metric n2 unum_vice_leading) + \$(metric n3 unum_vice_leading))) -gt $volumes ]"
row "loss of a node that leads $led volumes: until ${#used[@]} in use take writes; volumes without a leader then; until all have one" \
  "$seconds; $((volumes + 1 - left)); $((SECONDS - began)) s"
