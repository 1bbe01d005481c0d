package authors

import (
	"maps"
	"slices"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
)

func TestJudge(t *testing.T) {
	r := NewRegistry(nil, 1)
	a := r.name(Job{ID: 1, Incarnation: 2, Sandbox: 1, Restartable: true})
	b, c := r.name(Job{ID: 2, Sandbox: 2}), r.name(Job{ID: 3, Sandbox: 3})
	opaque, local := r.name(Job{ID: 4, Sandbox: 4, Opaque: true}), r.name(Job{ID: 5, Sandbox: 5, Local: true})
	step := r.name(Job{ID: 6, Sandbox: 6, Attached: true, Root: 1, RootIncarnation: 1})
	outside, unnamed := []*Author{Outside}, r.In(7)
	for name, x := range map[string]struct {
		uses   []Use
		fence  ids.Incarnation // of a
		loss   meta.Loss       // of inode 1
		jobs   []ids.Job
		inodes []ids.Inode
		harmed []*Author
		doubt  bool
		locks  bool // in another volume
		early  bool // within the reservation
	}{
		"successor reads":           {uses: []Use{{Outside, 1, Changer | Rewriter}, {step, 1, 0}, {c, 1, Changer}}, loss: meta.Seen, early: true},
		"successor reads its own":   {uses: []Use{{a, 1, Changer}, {Outside, 2, Changer}}, fence: 2, loss: meta.Seen, early: true, jobs: []ids.Job{1}, inodes: []ids.Inode{1}},
		"successor writes":          {uses: []Use{{Outside, 1, Changer}}, loss: meta.Taken, early: true, inodes: []ids.Inode{1}, harmed: outside},
		"orderer's log is read":     {uses: []Use{{Orderer, 1, Changer}}, loss: meta.Seen, early: true, inodes: []ids.Inode{1}, harmed: []*Author{Orderer}},
		"neighbours":                {uses: []Use{{a, 1, Changer}, {b, 2, Changer}, {Outside, 3, Changer}, {opaque, 4, Changer}}, fence: 2, jobs: []ids.Job{1}, inodes: []ids.Inode{1}},
		"earlier incarnation":       {uses: []Use{{a, 1, Changer}}, fence: 1},
		"step":                      {uses: []Use{{step, 1, Changer}}, fence: 1, jobs: []ids.Job{6}, inodes: []ids.Inode{1}},
		"chain of readers":          {uses: []Use{{a, 1, Changer}, {b, 1, 0}, {b, 2, Changer}, {c, 2, 0}}, fence: 2, jobs: []ids.Job{1, 2, 3}, inodes: []ids.Inode{1, 2}},
		"fenced reader":             {uses: []Use{{a, 1, 0}, {b, 1, Changer}}, fence: 2, jobs: []ids.Job{1}},
		"shared lock":               {uses: []Use{{a, 1, Locker}, {b, 1, Locker}, {a, 2, Locker}}, fence: 2, jobs: []ids.Job{1}, inodes: []ids.Inode{2}},
		"outside reader":            {uses: []Use{{a, 1, Changer}, {Outside, 1, 0}, {Outside, 2, Changer}, {b, 3, Changer}}, fence: 2, jobs: []ids.Job{1}, inodes: []ids.Inode{1, 2}, harmed: outside},
		"job is read":               {uses: []Use{{opaque, 1, Changer}}, loss: meta.Seen},
		"inherited output":          {uses: []Use{{b, 1, Changer | Inherited}, {b, 1, Writer}}, loss: meta.Seen},
		"inherited overwrite":       {uses: []Use{{b, 1, Changer | Rewriter | Inherited}}, loss: meta.Seen, jobs: []ids.Job{2}, inodes: []ids.Inode{1}},
		"vanished step":             {uses: []Use{{unnamed, 1, Changer | Inherited}, {b, 2, Changer | Inherited}}, fence: 1, inodes: []ids.Inode{1}, harmed: []*Author{Outside, unnamed}},
		"container":                 {uses: []Use{{unnamed, 1, Changer}, {Outside, 2, Changer | Inherited}}, fence: 1},
		"connected job's output":    {uses: []Use{{c, 1, Changer}, {c, 1, Writer}}, loss: meta.Seen},
		"connected job's result":    {uses: []Use{{c, 1, Changer}, {c, 1, Writer | Closer}}, loss: meta.Seen, jobs: []ids.Job{3}, inodes: []ids.Inode{1}},
		"attached job's names":      {uses: []Use{{step, 1, Changer}}, loss: meta.Seen, jobs: []ids.Job{6}, inodes: []ids.Inode{1}},
		"daemon's work in progress": {uses: []Use{{Outside, 1, Changer}, {opaque, 2, 0}}, loss: meta.Taken, doubt: true},
		"program is read":           {uses: []Use{{Outside, 1, Changer}, {b, 2, Changer}}, loss: meta.Seen, inodes: []ids.Inode{1}, harmed: outside},
		"orderer's log is taken":    {uses: []Use{{Orderer, 1, Changer}, {Outside, 2, Changer}, {opaque, 3, Changer}}, loss: meta.Taken, inodes: []ids.Inode{1}, harmed: []*Author{Orderer}},
		"job has opened that log":   {uses: []Use{{Orderer, 1, Changer}, {b, 1, 0}}, loss: meta.Taken, jobs: []ids.Job{2}, inodes: []ids.Inode{1}, harmed: []*Author{Orderer}},
		"job and program read":      {uses: []Use{{Outside, 1, Changer}, {b, 1, Changer}}, loss: meta.Seen, jobs: []ids.Job{2}, inodes: []ids.Inode{1}, harmed: outside},
		"caller's lock":             {uses: []Use{{step, 1, Changer | Writer}}, loss: meta.Seen, locks: true, jobs: []ids.Job{6}, inodes: []ids.Inode{1}},
		"neighbour's lock":          {uses: []Use{{b, 1, Changer}}, loss: meta.Seen, locks: true},
		"clean file taken":          {uses: []Use{{b, 1, Writer | Locker}}, loss: meta.Taken},
		"dirty file taken":          {uses: []Use{{b, 1, Changer}, {b, 2, Changer}}, loss: meta.Taken, jobs: []ids.Job{2}, inodes: []ids.Inode{1, 2}},
		"opaque file taken":         {uses: []Use{{opaque, 1, Changer}}, loss: meta.Taken, doubt: true},
		"lock taken":                {uses: []Use{{b, 1, Locker}, {c, 1, 0}}, loss: meta.Unlocked, jobs: []ids.Job{2}},
		"local lock taken":          {uses: []Use{{local, 1, Locker}}, loss: meta.Unlocked, harmed: []*Author{local}},
		"nobody's lock taken":       {loss: meta.Unlocked, doubt: true},
	} {
		f := Facts{Connected: map[*Author]bool{c: true}, LocksElsewhere: x.locks, Reserved: x.early, Uses: x.uses, Dirty: map[ids.Inode]bool{}, Running: []*Author{a, b, c}}
		for _, u := range x.uses {
			f.Dirty[u.Ino] = f.Dirty[u.Ino] || u.Role&Changer != 0
		}
		if x.fence != 0 {
			f.Fences = meta.Fences{Index: 1, Jobs: []meta.FenceJob{{Job: 1, UpTo: x.fence}}}
		}
		if x.loss != 0 {
			f.Losses = map[ids.Inode]meta.Loss{1: x.loss}
		}
		v, err := Judge(&f)
		var jobs []ids.Job
		for a := range v.Authors {
			jobs = append(jobs, a.Job().ID)
		}
		slices.Sort(jobs)
		inodes := slices.Sorted(maps.Keys(v.Inodes))
		harmed := slices.SortedFunc(maps.Keys(v.Harmed), func(a, b *Author) int { return a.sandbox - b.sandbox })
		if x.doubt != (err != nil) || err == nil && !(slices.Equal(jobs, x.jobs) && slices.Equal(inodes, x.inodes) && slices.Equal(harmed, x.harmed)) {
			t.Errorf("%s: jobs %v, inodes %v, harmed %v, %v", name, jobs, inodes, harmed, err)
		}
	}
}

func TestJudgeOpaqueJob(t *testing.T) {
	for name, x := range map[string]struct {
		sandbox     int
		idle, doubt bool
		uses        []Use
	}{
		"all attributed":   {sandbox: 1, idle: true},
		"work in progress": {sandbox: 1, doubt: true},
		"no sandbox":       {idle: true, doubt: true},
		"pending undo log": {sandbox: 1, idle: true, uses: []Use{{Outside, 2, Changer}}},
		"restored handle":  {sandbox: 1, idle: true, uses: []Use{{Outside, 2, 0}}},
		"unknown sandbox":  {sandbox: 1, idle: true, uses: []Use{{&Author{sandbox: 9}, 2, Writer}}},
	} {
		r := NewRegistry(nil, 1)
		a := r.name(Job{ID: 1, Incarnation: 1, Sandbox: x.sandbox, Restartable: true, Opaque: true, Idle: x.idle})
		v, err := Judge(&Facts{Uses: append(x.uses, Use{r.name(Job{ID: 2, Sandbox: 2}), 1, Changer}), Dirty: map[ids.Inode]bool{1: true},
			Running: []*Author{a}, Fences: meta.Fences{Index: 1, Jobs: []meta.FenceJob{{Job: 1, UpTo: 1}}}})
		if x.doubt != (err != nil) || err == nil && (v.Authors[a] != Replaced || len(v.Authors) != 1 || len(v.Inodes) != 0 || (v.Harmed[Outside] != "") != (x.uses != nil)) {
			t.Errorf("%s: %+v, %v", name, v, err)
		}
	}
}

func TestReusedSandboxIsANewAuthor(t *testing.T) {
	r := NewRegistry(nil, 1)
	r.SandboxOf = func(int) int { return 1 << 22 }
	r.Refuse(r.Of(5))
	if r.End(Job{Sandbox: 1 << 22}, func() {}).Check() == nil {
		t.Error("the end of a job has lifted its refusal")
	}
	if err := r.Of(5).Check(); err != nil {
		t.Errorf("the next job: %v", err)
	}
}
