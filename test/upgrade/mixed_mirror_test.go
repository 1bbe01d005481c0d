package upgrade

import (
	"bytes"
	"fmt"
	"os"
	"time"

	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["growth"] = growthWorker }

// growthWorker reports each time that the file args[0] has grown, until the file args[1] exists.
func growthWorker(args []string) int {
	var before []byte
	return repeatUntil(args[1], func(int) (bool, error) {
		now, err := os.ReadFile(args[0])
		if err == nil && !bytes.HasPrefix(now, before) {
			err = fmt.Errorf("%s has %d bytes, which do not begin with the earlier %d", args[0], len(now), len(before))
		}
		grown := len(now) > len(before)
		before = now
		return grown, err
	})
}

// mirror is the other site's copy of a volume with a growing file. Its pauses include the interval between updates.
type mirror struct {
	source  appender
	updates *progress
}

func (r *mirror) start(m *mixedLab) {
	const file = "/unum/mirrored/log"
	m.Must("n1", "UNUM volume create mirrored && UNUM site grant b --volume mirrored --mirror")
	r.source = appender{m.followScript("source", "n3", m.worker("append", file)), file}
	r.source.awaitAfter(m.T, time.Now())
	m.Must(otherSite, "UNUM volume mirror a:mirrored --every 1s")
	r.updates = m.followScript("mirror", otherSite, m.worker("growth", file, m.dir+"/mirror.stop"))
}

func (r *mirror) check(m *mixedLab) {
	m.Must(otherSite, "touch "+m.dir+"/mirror.stop")
	r.updates.awaitDone(m.T)
	r.source.finish(m)
	m.AwaitSuccess(otherSite, fmt.Sprintf("seq %d | cmp - %s", r.source.awaitDone(m.T), r.source.file))

	// The finalized cluster can also mirror the site that has stayed behind.
	m.Must(otherSite, "UNUM volume create theirs && seq 100000 > /unum/theirs/f && UNUM site grant a --volume theirs --mirror")
	m.Must("n1", "UNUM volume mirror b:theirs && seq 100000 | cmp - /unum/theirs/f")
}
