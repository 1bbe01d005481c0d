#!/bin/bash
# Keeps a CPU busy with sort, gzip and gcc, whose files are in /srv and /tmp. It ignores errors, and prints how many results are wrong.
name=$1
echo run >> "$name.runs"
mkdir "/srv/$name"
n=0
until [ -e "$name.stop" ]; do
	n=$((n + 1))
	seq $((n + 200000)) -1 $n | sort -n -S 1M -T "/srv/$name" | gzip > "/srv/$name/$n.gz"
	echo "int main(void) { return $((n % 100)); }" | gcc -x c -o "/tmp/$name.$n" -
	hostname > "$name.where"
done
wrong=0
for ((i = 1; i <= n; i++)); do
	"/tmp/$name.$i"
	[ $? = $((i % 100)) ] || wrong=$((wrong + 1))
	gunzip < "/srv/$name/$i.gz" | cmp -s - <(seq $i $((i + 200000))) || wrong=$((wrong + 1))
done
rm -r "/srv/$name" "/tmp/$name".[0-9]*
echo "$wrong wrong"
