package laptop

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
)

// TestOfflineMakeAndMercurial builds from sources that both sides edit, and then takes turns in a repository over a weak link.
func TestOfflineMakeAndMercurial(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	testenv.Program(t, "hg")
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1, "--weak-link")
	c.OfflineVolume("work", `echo 0 | tee a b; printf 'old new: a b\n\tcat a b > $@\n' > Makefile; make old; hg init h; cd h; touch 0; hg ci -u a -Am 0`, laptop)
	c.GoOffline(laptop, "work")
	c.RunAsAna("n1", "work", "echo C > b")
	c.RunAsAna(laptop, "work", "echo L > a; make old new")
	c.Lab("heal")
	c.AwaitOffline(laptop, "work", "connected")
	anaSees(c, "n1", "work", "make -s old new; echo $(cat old new)", "L C L C")

	c.Must(laptop, "UNUM keep remove /unum/work") // a refresh would hide the outdated files
	c.Lab("delay", laptop, "20ms")
	c.AwaitOffline(laptop, "work", "weak-link")
	c.RunAsAna("n1", "work/h", "touch C; hg ci -u a -Am C")
	c.RunAsAna(laptop, "work/h", "hg bookmark b")
	c.Must(laptop, "UNUM offline sync")
	anaSees(c, "n1", "work/h", "hg log -r b -T '{desc}'", "C")
	c.Prints(laptop, "UNUM conflicts --json", "[]")
}

// TestOfflineEditOnASlowClock starts a laptop without a network, so that it cannot measure the cluster's time.
func TestOfflineEditOnASlowClock(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 1)
	c.OfflineVolume("work", `echo old > in; printf 'out: in\n\tcp in out\n' > Makefile; make`, laptop)
	c.Lab("clock", laptop, "-24h")
	c.GoOffline(laptop, "work")
	c.Lab("kill", laptop)
	c.Lab("start", laptop)
	c.AwaitOffline(laptop, "work", "offline")
	anaSees(c, laptop, "work", "echo new > in; make -s; cat out", "new")
}
