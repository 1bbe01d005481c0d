package rollout

import "testing"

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
		for range 100 {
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
