package test

import (
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// TestOfflineMakeAndMercurial builds from sources that both sides edit, and then takes turns in a repository over a weak link.
func TestOfflineMakeAndMercurial(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Laptop)
	testenv.Program(t, "hg")
	t.Parallel()
	c, laptop := upWithClient(t, 1)
	c.offlineVolume("work", `echo 0 | tee a b; printf 'old new: a b\n\tcat a b > $@\n' > Makefile; make old; hg init h; cd h; touch 0; hg ci -u a -Am 0`, laptop)
	c.leaveWith(laptop, "work")
	c.ana("n1", "work", "echo C > b")
	c.ana(laptop, "work", "echo L > a; make old new")
	c.lab("heal")
	c.awaitOffline(laptop, "work", "connected")
	c.anaSees("n1", "work", "make -s old new; echo $(cat old new)", "L C L C")

	c.must(laptop, "UNUM keep remove /unum/work") // a refresh would hide the outdated files
	c.lab("delay", laptop, "20ms")
	c.awaitOffline(laptop, "work", "weak-link")
	c.ana("n1", "work/h", "touch C; hg ci -u a -Am C")
	c.ana(laptop, "work/h", "hg bookmark b")
	c.must(laptop, "UNUM offline sync")
	c.anaSees("n1", "work/h", "hg log -r b -T '{desc}'", "C")
	c.prints(laptop, "UNUM conflicts --json", "[]")
}
