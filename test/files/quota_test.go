package files

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestUserQuotas meets a user's quotas through the mount, on two nodes and in a transaction, and restores them from a backup.
func TestUserQuotas(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c := harness.UserLab{Cluster: harness.Up(t, 2)}
	const as, exceeded = "cd /unum/v; setpriv --reuid 4711 --regid 4711 --clear-groups ", "Disk quota exceeded"
	c.MustAs("n1", `unum volume create v; chmod 777 /unum/v; unum volume set v --user-quota 2MiB --user-file-quota 3 --file-quota 9
		unum volume set v --user 4712 --user-quota none`)
	c.MustAs("n1", as+"sh -c 'head -c 2M /dev/urandom > a; mkdir d; touch b'")
	for _, node := range []string{"n1", "n2"} {
		c.FailsAs(node, as+"touch c", exceeded)
		c.FailsAs(node, as+"dd if=/dev/zero of=b bs=1 count=1", exceeded)
	}
	c.FailsAs("n2", "cd /unum/v; touch roots; chown 4711 roots", exceeded)
	c.FailsAs("n2", "cd /unum/v; unum tx sh -c 'echo x > b'", "quota")
	c.MustAs("n2", "cd /unum/v; chown 4712 a; head -c 1M /dev/urandom >> a")
	c.MustAs("n1", as+"sh -c 'echo x > c'")
	c.PrintsAs("n1", "df --output=itotal /unum/v | tail -1", "9")

	const list = " | awk 'NR > 1 {$1 = $1; print}' | grep -v ^root"
	const want = "(volume) 3 MiB - 5 9 (default) - 2 MiB - 3 4711 2 B 2 MiB 3 3 4712 3 MiB - 1 3"
	c.PrintsAs("n1", "unum volume quota v"+list, want)
	c.MustAs("n2", "unum volume snapshot v s; unum volume send v --snapshot s | unum volume receive w; unum fsck")
	c.PrintsAs("n2", "unum volume quota w"+list, want)
	c.PrintsAs("n1", "stat -f -c %d /unum/w", "4") // n1 has not used that volume
	c.FailsAs("n2", "unum volume set v --file-quota 4; rm /unum/v/c; unum volume restore v s", "has 5 files, and the file quota is 4")
}
