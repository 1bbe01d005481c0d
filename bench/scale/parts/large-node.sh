# shellcheck shell=bash disable=SC2154
# One node whose index holds each of the sizes in TB, "20 100" by default. Each terabyte takes 55 MB of disk. After a
# restart the daemon is watched for WATCH seconds, which outlast everything that it postpones. The synthetic blocks
# have no segments and no claims, so the figures leave out the scrub and the cache of the claims, 16 MiB.

watch=${WATCH:-150}
# creating DIR prints the daemon's CPU milliseconds for 3,000 new files.
creating() {
  local before
  before=$(cpu)
  on n1 "mkdir /unum/$1 && cd /unum/$1 && for i in \$(seq 3000); do echo x > \$i; done; sync ."
  echo $(($(cpu) - before))
}
loaded() { on n1 'test -e /unum/open' && [ "$(metric n1 unum_segment_blocks)" -gt $((tb * 950000)) ]; }
memory() { metric n1 process_resident_memory_bytes 9.537e-7; }
# io prints the bytes that the daemon has read with system calls.
io() { on n1 "for p in /proc/[0-9]*; do if ls -l \$p/fd 2>/dev/null | grep -q /blocks/lock; then awk '/^rchar/ { print \$2 }' \$p/io; fi; done"; }

first_tb='' first_memory=''
for tb in ${TB:-20 100}; do
  up --nodes 1 --disk-size "$((2 + tb / 10))G"
  on n1 'head -c 2M /dev/urandom > /unum/open && sync /unum/open'
  sum=$(on n1 'cksum < /unum/open')
  empty=$(creating empty)
  fill indexed "${tb}000"
  await 120 loaded

  rm -f "$work/held" "$work/read"
  on n1 "exec 3< /unum/open; touch $work/held; until [ -e $work/read ]; do sleep 0.2; done; dd iflag=nocache count=0 status=none <&3; cksum <&3" >"$work/sum" &
  holder=$!
  await 30 test -e "$work/held"
  lab restart n1 >/dev/null 2>&1
  await 60 loaded
  touch "$work/read"
  files=fail
  if wait $holder && [ "$(cat "$work/sum")" = "$sum" ]; then files=survive; fi
  started=$(cpu) most=$(memory) read=$(io)
  sleep "$watch"
  later=$(($(cpu) - started)) read=$(($(io) - read)) most=$(printf '%s\n' "$most" "$(memory)" | sort -n | tail -1)
  row "$tb TB: CPU to restart; memory; open files" "$started ms; $most MiB; $files" "2 s; 400 MiB; survive"
  row "$tb TB: CPU, bytes read and keys read in the next $watch s" "$later ms; $((read >> 20)) MiB; $(keys)"
  row "$tb TB against an empty node: CPU for each new file" "$(ratio "$(creating full)" "$empty")" "1.2 times"
  [ "$(metric n1 unum_block_scrub_damaged_total)" = 0 ] || { echo "the scrub has reached the synthetic segments" >&2; exit 1; }
  if [ -z "$first_tb" ]; then
    first_tb=$tb first_memory=$most
  else
    row "$tb TB against $first_tb TB: memory" "$(ratio "$most" "$first_memory")" "1.5 times"
  fi
  down
done
