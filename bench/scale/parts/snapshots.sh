# shellcheck shell=bash disable=SC2154
# One node with a volume of SNAPSHOTS snapshots, between which a file changes. The default, 9,162, is a year of hourly,
# daily and monthly ones.

snapshots=${SNAPSHOTS:-9162}
# took SCRIPT prints the milliseconds that the script takes.
took() { on n1 "set -o pipefail; t=\$(date +%s%N); { $1; } >/dev/null; echo \$(((\$(date +%s%N) - t) / 1000000))"; }
# writing prints the daemon's CPU milliseconds for 1,000 synced writes to files that the last snapshot has.
writing() {
  local before
  before=$(cpu)
  on n1 "for f in /unum/v1/d/*; do dd if=/dev/urandom of=\$f bs=4k count=50 oflag=dsync conv=notrunc status=none; done"
  echo $(($(cpu) - before))
}

CGO_ENABLED=0 go build -o "$work/volumes" ./bench/scale/volumes
up --nodes 1 --disk-size 2G
on n1 "$work/volumes create 1 && mkdir /unum/v1/d && cd /unum/v1/d && for i in {1..20}; do head -c 200k /dev/urandom > \$i; done; unum volume snapshot v1 first >/dev/null"
few=$(writing)
ms=$(took "$work/volumes snapshot $snapshots")
row "a write and a snapshot, $snapshots times" "$((ms / 1000)) s"
many=$(writing)
row "CPU for synced writes, with $snapshots snapshots against one" "$(ratio "$many" "$few")"
for command in "ls /unum/v1/.snapshot" "ls -l /unum/v1/.snapshot" "unum volume snapshots v1" "unum df" "grep -x 1 /unum/v1/.snapshot/s1/f" \
  "unum volume snapshot v1 last" "unum volume snapshot --delete v1 s$((snapshots / 2))"; do
  ms=$(took "$command")
  row "\`$command\`" "$ms ms"
done
on n1 "grep -qx $((snapshots / 2 - 1)) /unum/v1/.snapshot/s$((snapshots / 2 - 1))/f"
