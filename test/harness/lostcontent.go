package harness

// WriteLostFile writes a file in a cluster of one node, and damages the only copy of its content. It restarts the node,
// whose caches would hide the damage. Each call needs another path.
func (c *Cluster) WriteLostFile(node, path string) {
	c.T.Helper()
	c.Must(node, `set -e; f=`+path+`; (echo "LOST $f"; head -c 2M /dev/urandom) > $f; sync $f
		segment=$(grep -rla "LOST $f" /var/lib/unum/blocks)
		printf ROT | dd of=$segment bs=1 conv=notrunc,fsync status=none seek=$(grep -abo "LOST $f" $segment | head -1 | cut -d: -f1)`)
	c.Lab("kill", node)
	c.Lab("start", node)
}
