package state

import (
	"fmt"
	"slices"
	"strconv"
	"testing"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/jobstate"
)

// objectStory is people with a service of ana's.
func objectStory(t fataler) (*replica, Object) {
	r := people(t)
	r.must(supports(1, ObjectRules))
	r.must(supports(3, ObjectRules))
	o := Object{Kind: ServiceObject, Name: "web", Owner: 1000, Value: []byte("v1")}
	o.Mod = r.must(ObjectCommand(ObjectChange{Object: o, Act: "create service"})).Mod
	return r, o
}

func byDaemon(c ObjectChange) Command {
	cmd := ObjectCommand(c)
	cmd.Who = principal.Of(1)
	return cmd
}

func TestObjectLayoutIsGolden(t *testing.T) {
	r, o := objectStory(t)
	defer r.close()
	v := r.view()
	key := v.s.objectKey(o.Kind, o.Name)
	value, _ := v.s.Get(key)
	wantGolden(t, "testdata/objects.golden", fmt.Sprintf("%x %x\n", key, value))
	r.replay()
}

func FuzzObjectCommand(f *testing.F) {
	r, _ := objectStory(f)
	f.Cleanup(r.close)
	r.log = r.log[len(r.log)-1:]
	fuzzCommands(f, r)
}

func TestWhoMayChangeObjects(t *testing.T) {
	r, o := objectStory(t)
	defer r.close()
	for name, who := range everybody {
		rights, _ := r.view().Rights(who)
		daemon := who.System && rights.stores
		try := func(c ObjectChange) *Result {
			cmd := ObjectCommand(c)
			cmd.Who, cmd.Client, cmd.Seq = who, 1, r.seq+1
			b := r.db.NewIndexedBatch() // never committed
			defer b.Close()
			return new(Machine).ApplyTo(b, space, r.index+1, wire.MustMarshal(cmd))
		}
		may := daemon || name == "ana of store" || slices.Contains(trusted, name)
		if res := try(ObjectChange{Object: o, Delete: true}); res.Refusal.refused() == may {
			t.Errorf("deletion by %s: %+v", name, res)
		}
		if res := try(ObjectChange{Object: o, Start: &jobstate.Stored{}}); res.Denied() == daemon {
			t.Errorf("start by %s: %+v", name, res)
		}
		taken := o
		if taken.Owner = who.UID; taken.Owner != o.Owner && !try(ObjectChange{Object: taken}).Denied() {
			t.Errorf("%s has taken ana's service", name)
		}
	}
}

func TestObjectStartsAJobOnce(t *testing.T) {
	r, o := objectStory(t)
	defer r.close()
	id := r.must(Command{Who: principal.Of(1), GrantJobs: 2}).FirstJob
	r.refuse(byDaemon(ObjectChange{Object: o, Start: &jobstate.Stored{ID: id}}), errs.Invalid, "launch")
	spec := jobstate.Spec{Again: []byte("launch")}
	r.must(byDaemon(ObjectChange{Object: o, Start: &jobstate.Stored{ID: id, Spec: spec}}))
	r.refuse(byDaemon(ObjectChange{Object: o, Start: &jobstate.Stored{ID: id + 1, Spec: spec}}), errs.Stale, "has changed")
	if js := sure(r.view().Waiting()); len(js) != 1 || js[0].ID != id || string(js[0].Spec.Again) != "launch" {
		t.Errorf("waiting: %+v", js)
	}
}

func TestObjectLimits(t *testing.T) {
	r, o := objectStory(t)
	defer r.close()
	o.Mod = 0
	r.refuse(byDaemon(ObjectChange{Object: o}), errs.Exists, "exists")
	for i := 1; i < MaxUserObjects; i++ {
		o.Name = strconv.Itoa(i)
		r.must(byDaemon(ObjectChange{Object: o}))
	}
	o.Name = "more"
	r.refuse(byDaemon(ObjectChange{Object: o}), errs.NoSpace, "200 services")
	o.Owner++
	r.must(byDaemon(ObjectChange{Object: o}))
	o.Name, o.Value = "large", make([]byte, MaxObject+1)
	r.refuse(byDaemon(ObjectChange{Object: o}), errs.TooLarge, "limit")
}

func TestObjectsHoldExclusively(t *testing.T) {
	r, web := objectStory(t)
	defer r.close()
	db := Object{Kind: ServiceObject, Name: "db", Holds: []string{"port 80"}}
	db.Mod = r.must(byDaemon(ObjectChange{Object: db})).Mod
	web.Holds = []string{"port 79", "port 80"}
	for _, o := range []Object{web, {Kind: ServiceObject, Name: "new", Holds: db.Holds}} {
		r.refuse(byDaemon(ObjectChange{Object: o}), errs.Exists, `port 80 is in use by service "db"`)
	}
	r.must(byDaemon(ObjectChange{Object: db, Delete: true}))
	r.must(byDaemon(ObjectChange{Object: web}))
}

func TestOwnersCannotBeRemoved(t *testing.T) {
	r, web := objectStory(t)
	defer r.close()
	r.refuse(Command{DropUser: "ana"}, errs.NotEmpty, `service "web"`)
	r.must(byDaemon(ObjectChange{Object: web, Delete: true}))
	r.must(Command{DropUser: "ana"})
}
