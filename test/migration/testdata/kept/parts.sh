#!/bin/sh
# Writes numbered parts to three local directories, and ignores every error. It prints how many it finds at the end.
name=$1
echo run >> "$name.runs"
exec 3>> "/tmp/$name.log"
n=0
until [ -e "$name.stop" ]; do
	n=$((n + 1))
	for dir in /srv /tmp /dev/shm; do echo $n > "$dir/$name.$n"; done
	echo $n >&3
	hostname > "$name.where"
	sleep 0.1
done
for dir in /srv /tmp /dev/shm; do
	echo "$dir lacks $((n - $(cat "$dir/$name".[0-9]* | wc -l)))"
done
echo "the log lacks $((n - $(wc -l < "/tmp/$name.log")))"
cat "/tmp/$name.early" "/tmp/$name.late" "/dev/shm/$name.late" 2> /dev/null
exit 0
