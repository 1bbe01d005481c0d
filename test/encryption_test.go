package test

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// diskKey returns a file with a key, which all nodes see, and a command that prints it.
func diskKey(t *testing.T) (file, command string) {
	file = filepath.Join(t.TempDir(), "key")
	onMachine(t, `head -c 32 /dev/urandom | base64 | tee "$1.copy" > "$1"`, file)
	return file, "cat " + file
}

func (c *cluster) failsWith(node, script, words string) {
	c.t.Helper()
	if out, code := c.sh(node, script); code == 0 || !strings.Contains(out, words) {
		c.t.Errorf("%s: %s: exit code %d, want a failure with %q: %s", node, script, code, words, out)
	}
}

// TestEncryptedDisks searches the disks of a storage node and a laptop after a power loss, and starts them without their key.
func TestEncryptedDisks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	key, command := diskKey(t)
	c, laptop := upWithClient(t, 1, "--extra-disks", "1", "--key-command", command)
	c.must("n1", writeOverDisks+` && UNUM volume create copies && UNUM volume set copies --semantics session && echo MARKER > MARKER-name &&
		for i in $(seq 20); do yes MARKER$i | head -c 300000 > ana/f$i; done && cp ana/f1 copies && sync MARKER-name ana/* &&
		UNUM wait $(UNUM run --detach echo MARKER)`)
	c.must(laptop, "cat /unum/ana/f* /unum/copies/f1 > /dev/null")
	for node, dirs := range map[string][]string{"n1": {"/var/lib/unum", "/run/disks/1"}, laptop: {"/var/lib/unum"}} {
		for _, dir := range dirs {
			awaitOutput(c, node, "cd "+dir+" && grep -rqs MARKER . && echo CONTROL > control && sync -f . && echo stored", "stored")
		}
	}
	c.prints("n1", "UNUM doctor | grep -cE '^ok +(encryption:.*/run/disks/1/unum|disk-key)'", "2")

	c.lab("kill", "n1", laptop)
	const search = `for image in /var/lib/unum-lab/$1/n*/disk*.img; do tar -cSP $image | LC_ALL=C grep -aoE 'MARKER|PRIVATE KEY|CONTROL' | sort -u; done`
	if found := strings.Fields(onMachine(t, search, c.name)); strings.Join(found, " ") != "CONTROL CONTROL CONTROL" {
		t.Errorf("the three images contain %q", found)
	}

	onMachine(t, `rm "$1"`, key)
	c.lab("start", "--no-wait", "n1", laptop)
	awaitOutput(c, "n1", "UNUM status", "waiting for the key")
	c.must("n1", "UNUM down")
	const dir = "--dir /var/lib/unum/node "
	c.failsWith("n1", "UNUM status", "no daemon is running")
	c.failsWith("n1", "UNUM volume export --list "+dir, "unum disk unlock")
	c.failsWith("n1", upWithDisks+dir, "key-command is empty")
	c.failsWith("n1", upWithDisks+dir+"--wait 1s --key-command '"+command+"'", "runs but is not healthy")
	awaitOutput(c, "n1", "cat /run/unum.log", "No such file")
	c.must(laptop, "UNUM disk unlock --config '' --key-command '"+command+".copy' /var/lib/unum/node")
	onMachine(t, `seq 99 > "$1"`, key)
	awaitOutput(c, "n1", "cat /run/unum.log", "encrypted with another key")
	awaitOutput(c, laptop, "grep unum /proc/mounts", "fuse")

	onMachine(t, `cp "$1.copy" "$1"`, key)
	awaitOutput(c, "n1", "UNUM status --healthy && echo returned", "returned")
	c.must("n1", readOverDisks+" && UNUM fsck --read")
	awaitOutput(c, laptop, "head -1 /unum/ana/f20", "MARKER20")

	// Only a boot needs the key.
	onMachine(t, `rm "$1"`, key)
	c.must("n1", "UNUM down && "+upWithDisks+dir+"--key-command '"+command+"' && "+readOverDisks+" && UNUM doctor | grep '^wanted  disk-key'")
}

// TestNodeIsConverted follows the manual to encrypt a node, and then to change its key.
func TestNodeIsConverted(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := up(t, 1, "--extra-disks", "1")
	const start = upWithDisks + "--dir /var/lib/unum/node --disks /run/disks/1 "
	c.must("n1", "UNUM down && rm -r /run/disks/1/unum && "+start+"&& "+writeOverDisks)
	for _, words := range []string{"unencrypted files", ""} {
		_, command := diskKey(t)
		flag := "--key-command '" + command + "' "
		encrypt := "UNUM disk encrypt --config '' " + flag + "/run/disks/1/unum/ /var/lib/unum/node"
		c.failsWith("n1", encrypt, "running")
		c.must("n1", "UNUM down --drain")
		if words != "" {
			c.failsWith("n1", start+flag, words)
		}
		c.failsWith("n1", strings.Replace(encrypt, "/run/disks/1/unum/", "", 1), "cannot use its extra disk")
		c.must("n1", encrypt+" && "+start+flag)
		if words != "" {
			c.must("n1", "UNUM doctor | grep '^wanted  encryption.*node.unused'")
		}
		c.must("n1", "UNUM fsck --read && rm -r /run/disks/1/unum.unused /var/lib/unum/node.unused && "+readOverDisks)
		c.prints("n1", "UNUM doctor | grep -cE '^ok +(encryption|disk-key)'", "2")
	}
}

// TestJobsOnEncryptedNodes covers what uses the data directory through the kernel: writable layers, and the files of a migration.
func TestJobsOnEncryptedNodes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	testenv.Program(t, "runc")
	t.Parallel()
	_, command := diskKey(t)
	upWithImages(t, "--key-command", command).runParts([]imagesPart{{"move", imagesMove}, {"container", func(c images) {
		c.says("$zora service create box --image $app --confine -- 'sleep 999' > /dev/null; "+
			inBox+"sh -ec 'echo more >> kept; rm gone; mv old new; ln kept link; cat link; ls'", "image\nmore\nkept\nlink\nnew\n")
	}}})
}
