package block

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/unum-os/unum/internal/base/testenv"
)

// While blocks keep coming, a partly dead segment is not copied. Its space returns once they have stopped.
func TestCleaningWaitsForPuts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		store := c.nodes[1].store
		if free, err := store.Free(); err != nil || free < 1<<30 {
			testenv.Missing(t, "needs 1 GiB of free disk space")
		}
		defer c.run()()
		for i := range 20 {
			c.write(0, i)
			c.put(1, data(1000+i, 500_000)) // never referenced
		}
		for i := range int(2 * defaultTimes.later / (10 * time.Second)) {
			c.write(0, 100+i)
			time.Sleep(10 * time.Second)
		}
		if st := store.Stats(); st.Live > 1<<20 || st.Moved > 0 {
			t.Errorf("while blocks come: %+v", st)
		}
		time.Sleep(defaultTimes.collect)
		if st := store.Stats(); st.Disk > 1<<20 {
			t.Errorf("afterwards: %+v", st)
		}
	})
}
