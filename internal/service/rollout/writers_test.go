package rollout

import (
	"strings"
	"testing"
)

// Replicas with different images never write together, in an update or its rollback. One image is updated without a gap.
func TestWritersTakeTurns(t *testing.T) {
	for _, c := range []struct {
		image, behaviour string
		settles          uint64
	}{{"new", "good", 2}, {"new", "crash", 1}, {"old", "good", 2}} {
		w := newWorld(t, 3, "good")
		w.s.Current.Writer = "old"
		w.wantSettled(1)
		w.update(c.behaviour)
		w.s.Current.Writer, w.mayPause = c.image, c.image != "old"
		for second := range 100 {
			if second >= 20 && w.s.Current.Failed && w.serving() > 0 {
				Rollback(w.s)
			}
			w.run(1)
			for _, r := range w.s.Replicas {
				if w.s.VersionOf(&r).Writer != w.s.VersionOf(&w.s.Replicas[0]).Writer {
					t.Fatalf("%+v: %+v", c, w.s.Replicas)
				}
			}
		}
		w.wantSettled(c.settles)
	}
}

func TestAnOldImageDoesNotReturnToConvertedFiles(t *testing.T) {
	for updates, version := range map[string]uint64{
		"new:crash": 2, "new:sick": 2, "new:unplaceable": 1, "old:crash": 1, "old:sick": 1,
		"new:crash newer:unplaceable": 3, "new:crash old:crash": 1, "new:good new:crash": 2,
	} {
		for _, c := range []struct {
			replicas uint32
			inApp    bool // and without mounts
		}{{1, false}, {1, true}, {3, true}} {
			w := newWorld(t, c.replicas, "good")
			use := func(image string) {
				if c.inApp {
					w.s.Current.AppImage = image
				} else {
					w.s.Current.Writer = image
				}
			}
			use("old")
			w.wantSettled(1)
			for update := range strings.FieldsSeq(updates) {
				image, behaviour, _ := strings.Cut(update, ":")
				w.update(behaviour)
				use(image)
				w.run(100)
			}
			if w.s.Current.Number != version {
				t.Errorf("%+v after %s: version %d, want %d", c, updates, w.s.Current.Number, version)
			}
		}
	}
}

func TestAnOldImageDoesNotReturnAfterAMigration(t *testing.T) {
	c := runningChain(t)
	c.web.s.Current.AppImage = "old"
	c.migrate.update("good")
	c.web.update("unplaceable")
	c.web.s.Current.AppImage = "new"
	c.link()
	c.wantStarts(2, 1)
	c.migrate.exit(true)
	if c.run(100); c.web.s.Current.Number != 2 || !c.web.s.Current.Failed {
		t.Errorf("%+v", c.web.s)
	}
}
