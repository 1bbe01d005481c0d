# shellcheck shell=bash disable=SC2154
# One node with a synthetic volume of FILES files, a million by default, against one with a tenth of them. Ten files
# share a block, and each fourth block is mostly dead. The larger tree is also searched, against GNU find in a tree
# of empty files on the disk of the work directory, which must be ext4; the best of three runs counts.

large=${FILES:-1000000}
compacted() { sleep 1 && [ "$(metric n1 unum_vice_compactions_total)" -gt 0 ]; }
# quiet succeeds if the daemon reads no claims for longer than the pause between two collections.
quiet() {
  local before
  before=$(metric n1 unum_block_claims_read_total)
  sleep 25
  [ "$(metric n1 unum_block_claims_read_total)" = "$before" ]
}
collected() { [ "$(metric n1 unum_block_collected_bytes_total)" -ge "$1" ]; }
# freeing prints how many keys the daemon reads from the removal of a file of 20 MiB until its blocks are dropped.
freeing() {
  local before bytes
  on n1 'head -c 20M /dev/urandom > /unum/large && sync /unum/large && sleep 2'
  before=$(keys) bytes=$(metric n1 unum_block_collected_bytes_total)
  on n1 'rm /unum/large && sync /unum'
  await 300 collected $((bytes + (19 << 20))) # a little may be inline
  echo $(($(keys) - before))
}
# best COMMAND... prints milliseconds. The last argument, a script, is timed where the others run it.
best() {
  for _ in 1 2 3; do
    "${@:1:$#-1}" "t=\$(date +%s%N); ${*: -1} >/dev/null; echo \$(((\$(date +%s%N) - t) / 1000000))"
  done | sort -n | sed -n 1p
}

declare -A figure
for files in $((large / 10)) "$large"; do
  down
  up --nodes 1 --disk-size 8G
  fill files "$files"
  await $((120 + files / 1000)) compacted
  [ "$(metric n1 unum_vice_compacted_bytes_total)" -gt $((files * 10)) ] || { echo "the compaction has copied too little" >&2; exit 1; }
  freeing >/dev/null # also collects what the compaction has left
  await 600 quiet
  # The node also claims the new blocks and drops the old ones, partly during the pass, so all of that counts.
  figure[compaction CPU $files]=$(cpu) figure[compaction keys $files]=$(keys)
  figure[freeing keys $files]=$(freeing)
  began=$(cpu) read=$(keys)
  on n1 'unum fsck >/dev/null'
  figure[fsck CPU $files]=$(($(cpu) - began)) figure[fsck keys $files]=$(($(keys) - read))
done
# compare WHAT prints a ratio and its two figures.
compare() {
  local a=${figure[$1 $large]} b=${figure[$1 $((large / 10))]}
  echo "$(ratio "$a" "$b") ($a against $b)"
}
row "metadata and logs of $large files" "$(on n1 'du -sm /var/lib/unum/groups | cut -f1') MiB"
row "keys read to free 20 MiB, $large files against a tenth" "$(compare 'freeing keys')" "1.5 times"
for work_done in fsck compaction; do
  row "$work_done at ten times the files: keys read" "$(compare "$work_done keys")" "11 times"
  row "$work_done at ten times the files: CPU milliseconds" "$(compare "$work_done CPU")" "11 times"
done

bash -ec "mkdir $work/tree && cd $work/tree && seq $((large / 100)) | xargs mkdir && for d in *; do echo \$d/{{1..99}.o,x.c}; done | xargs touch && sync -f ."
[ "$(on n1 "unum find /unum/tree -type f | wc -l")" = "$(find "$work/tree" -type f | wc -l)" ]
for tests in "-name 'x*'" "-type f -size +1M"; do
  ours=$(best on n1 "unum find /unum/tree $tests")
  local_disk=$(best bash -ec "find $work/tree $tests")
  row "\`unum find $tests\` in $large files, against \`find\` on ext4" "$ours ms against $local_disk ms" "ahead"
done
