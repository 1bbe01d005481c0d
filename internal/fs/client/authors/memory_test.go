package authors

import (
	"reflect"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/fs/fusefs"
)

func TestAttributionOutlivesTheDaemon(t *testing.T) {
	m, err := fusefs.NewMemory()
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	var r *Registry
	var l *Ledger
	restart := func(lost clock.Instant) {
		r = NewRegistry(m, fusefs.SlotOthers)
		l = r.NewLedger(3)
		r.Restore(lost, func(left Inheritance) {
			for _, u := range left[3] {
				l.Add(u)
			}
		})
	}
	restart(0)
	const spared, hurt, reused, later = 1<<22 + 1, 1<<22 + 2, 1<<22 + 3, 1<<22 + 4
	r.Locks(r.In(spared), 3)
	r.Harm(r.In(hurt))
	step := Job{ID: 8, Incarnation: 2, Sandbox: reused, Attached: true, Idle: true, Root: 7, RootIncarnation: 5}
	l.Add(Use{r.End(step, func() {}), 9, Changer})
	r.In(reused)
	step.Sandbox = 0

	for range 2 {
		restart(100)
		uses := l.Uses()
		if len(uses) != 1 || uses[0].Ino != 9 || uses[0].Role != Changer|Inherited || !reflect.DeepEqual(uses[0].Author.Job(), &step) {
			t.Fatalf("uses %+v", uses)
		}
		if a := uses[0].Author; r.Find(Job{ID: 8, Incarnation: 2, FormerSandbox: reused}) != a || r.In(reused) == a {
			t.Error("the step is confused with the next job of its sandbox")
		}
		a := r.Find(Job{ID: 1, FormerSandbox: spared})
		if !r.Spared(a, 1) || r.Spared(r.In(hurt), 1) || r.Spared(r.In(later), 1) || !r.Spared(r.In(later), 101) {
			t.Error("of the jobs from before a loss, only those known to be unharmed are spared")
		}
		if a.locked.besides(3) || !a.locked.besides(4) || !r.LockedBesides(4) {
			t.Error("the use of locks is forgotten")
		}
	}
	r.Doubt(200)
	if restart(100); r.Spared(r.In(spared), 1) {
		t.Error("a doubt is forgotten")
	}
	l.Clear()
	for _, sandbox := range []int{spared, hurt, reused, later} {
		r.End(Job{ID: 1, Sandbox: sandbox}, func() {})
	}
	if n := len(slices.Collect(m.Slots())); n != 1 {
		t.Errorf("%d slots are left, want only the registry's", n)
	}
}
