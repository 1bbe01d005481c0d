package rollout

import "testing"

func TestStoppedReplicasAreRememberedUntilOthersStart(t *testing.T) {
	w := newWorld(t, 3, "good")
	w.wantSettled(1)
	for _, c := range []struct{ wanted, stopped int }{{2, 0}, {0, 2}, {1, 0}} {
		w.s.Wanted, w.mayPause = uint32(c.wanted), true
		if w.run(100); len(w.s.Stopped) != c.stopped {
			t.Errorf("scaled to %d: %v", c.wanted, w.s.Stopped)
		}
	}
}
