package storage

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// diskKey returns a file with a key, which all nodes see, and a command that prints it.
func diskKey(t *testing.T) (file, command string) {
	file = filepath.Join(t.TempDir(), "key")
	harness.OnMachine(t, `head -c 32 /dev/urandom | base64 | tee "$1.copy" > "$1"`, file)
	return file, "cat " + file
}

// TestEncryptedDisks searches the disks of a storage node and a laptop after a power loss, and starts them without their key.
func TestEncryptedDisks(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	key, command := diskKey(t)
	c, laptop := harness.UpWithClient(t, 1, "--extra-disks", "1", "--key-command", command)
	c.Must("n1", writeOverDisks+` && UNUM volume create copies && UNUM volume set copies --semantics session && echo MARKER > MARKER-name &&
		for i in $(seq 20); do yes MARKER$i | head -c 300000 > ana/f$i; done && cp ana/f1 copies && sync MARKER-name ana/* &&
		UNUM wait $(UNUM run --detach echo MARKER)`)
	c.Must(laptop, "cat /unum/ana/f* /unum/copies/f1 > /dev/null")
	for node, dirs := range map[string][]string{"n1": {"/var/lib/unum", "/run/disks/1"}, laptop: {"/var/lib/unum"}} {
		for _, dir := range dirs {
			harness.AwaitOutput(c, node, "cd "+dir+" && grep -rqs MARKER . && echo CONTROL > control && sync -f . && echo stored", "stored")
		}
	}
	c.Prints("n1", "UNUM doctor | grep -cE '^ok +(encryption:.*/run/disks/1/unum|disk-key)'", "2")

	c.Lab("kill", "n1", laptop)
	const search = `for image in /var/lib/unum-lab/$1/n*/disk*.img; do tar -cSP $image | LC_ALL=C grep -aoE 'MARKER|PRIVATE KEY|CONTROL' | sort -u; done`
	if found := strings.Fields(harness.OnMachine(t, search, c.Name)); strings.Join(found, " ") != "CONTROL CONTROL CONTROL" {
		t.Errorf("the three images contain %q", found)
	}

	harness.OnMachine(t, `rm "$1"`, key)
	c.Lab("start", "--no-wait", "n1", laptop)
	harness.AwaitOutput(c, "n1", "UNUM status", "waiting for the key")
	c.Must("n1", "UNUM down")
	const dir = "--dir /var/lib/unum/node "
	c.FailsWith("n1", "UNUM status", "no daemon is running")
	c.FailsWith("n1", "UNUM volume export --list "+dir, "unum disk unlock")
	c.FailsWith("n1", "UNUM upgrade convert --config '' "+dir, "encrypted and locked")
	c.FailsWith("n1", upWithDisks+dir, "key-command is empty")
	c.FailsWith("n1", upWithDisks+dir+"--wait 1s --key-command '"+command+"'", "runs but is not healthy")
	harness.AwaitOutput(c, "n1", "cat /run/unum.log", "No such file")
	c.Must(laptop, "UNUM disk unlock --config '' --key-command '"+command+".copy' /var/lib/unum/node")
	harness.OnMachine(t, `seq 99 > "$1"`, key)
	harness.AwaitOutput(c, "n1", "cat /run/unum.log", "encrypted with another key")
	harness.AwaitOutput(c, laptop, "grep unum /proc/mounts", "fuse")

	harness.OnMachine(t, `cp "$1.copy" "$1"`, key)
	harness.AwaitOutput(c, "n1", "UNUM status --healthy && echo returned", "returned")
	c.Must("n1", readOverDisks+" && UNUM fsck --read")
	harness.AwaitOutput(c, laptop, "head -1 /unum/ana/f20", "MARKER20")

	// Only a boot needs the key.
	harness.OnMachine(t, `rm "$1"`, key)
	c.Must("n1", "UNUM down && "+upWithDisks+dir+"--key-command '"+command+"' && "+readOverDisks+" && UNUM doctor | grep '^wanted  disk-key'")
}

// TestNodeIsConverted follows the manual to encrypt a node, and then to change its key.
func TestNodeIsConverted(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	t.Parallel()
	c := harness.Up(t, 1, "--extra-disks", "1")
	const start = upWithDisks + "--dir /var/lib/unum/node --disks /run/disks/1 "
	c.Must("n1", "UNUM down && rm -r /run/disks/1/unum && "+start+"&& "+writeOverDisks)
	for _, words := range []string{"unencrypted files", ""} {
		_, command := diskKey(t)
		flag := "--key-command '" + command + "' "
		encrypt := "UNUM disk encrypt --config '' " + flag + "/run/disks/1/unum/ /var/lib/unum/node"
		c.FailsWith("n1", encrypt, "running")
		c.Must("n1", "UNUM down --drain")
		if words != "" {
			c.FailsWith("n1", start+flag, words)
		}
		c.FailsWith("n1", strings.Replace(encrypt, "/run/disks/1/unum/", "", 1), "cannot use its extra disk")
		c.Must("n1", encrypt+" && "+start+flag)
		if words != "" {
			c.Must("n1", "UNUM doctor | grep '^wanted  encryption.*node.unused'")
		}
		c.Must("n1", "UNUM fsck --read && rm -r /run/disks/1/unum.unused /var/lib/unum/node.unused && "+readOverDisks)
		c.Prints("n1", "UNUM doctor | grep -cE '^ok +(encryption|disk-key)'", "2")
	}
}

// TestJobsOnEncryptedNodes covers what uses the data directory through the kernel: writable layers, and the files of a migration.
func TestJobsOnEncryptedNodes(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Storage)
	testenv.Program(t, "runc")
	t.Parallel()
	_, command := diskKey(t)
	harness.UpWithImages(t, "--key-command", command).RunParts([]harness.ImagePart{{Name: "move", Run: harness.CheckImageMigration}, {Name: "container", Run: func(c harness.ImageLab) {
		c.Says("$zora service create box --image $app --confine -- 'sleep 999' > /dev/null; "+
			harness.InBox+"sh -ec 'echo more >> kept; rm gone; mv old new; ln kept link; cat link; ls'", "image\nmore\nkept\nlink\nnew\n")
	}}})
}
