# shellcheck shell=bash
# unum find against GNU find on the disk of the work directory, which must be ext4, in equal trees of FILES empty
# files, a million by default, with 100 in each directory. Each result is the best of three runs with warm caches.

files=${FILES:-1000000}
# fill DIRECTORY prints a script that creates the tree.
fill() {
  echo "mkdir $1 && cd $1 && seq $((files / 100)) | xargs mkdir && for d in *; do echo \$d/{{1..99}.o,x.c}; done | xargs touch && sync ."
}
# best COMMAND... prints milliseconds. The last argument, a script, is timed where the others run it.
best() {
  for _ in 1 2 3; do
    "${@:1:$#-1}" "t=\$(date +%s%N); ${*: -1} >/dev/null; echo \$(((\$(date +%s%N) - t) / 1000000))"
  done | sort -n | head -1
}

up --nodes 1 --disk-size 8G
on n1 "$(fill /unum/tree)"
# shellcheck disable=SC2154 # run sets work
bash -ec "$(fill "$work/tree")"
[ "$(on n1 "'$U' find /unum/tree -type f | wc -l")" = "$(find "$work/tree" -type f | wc -l)" ]
for tests in "-name 'x*'" "-type f -size +1M"; do
  ours=$(best on n1 "'$U' find /unum/tree $tests")
  local_disk=$(best bash -ec "find $work/tree $tests")
  row "\`unum find $tests\` in $files files, against \`find\` on ext4" "$ours ms against $local_disk ms" "ahead"
done
