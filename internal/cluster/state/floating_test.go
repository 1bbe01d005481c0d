package state

import (
	"testing"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
)

func TestFloatingKeys(t *testing.T) {
	r := people(t)
	defer r.close()
	const key = FloatingPrefix + "192.0.2.1"
	r.refuse(Command{Who: principal.Of(1), Put: &Put{Key: key}}, errs.Permission, "there are keys")
	r.must(supports(1, Rules))
	r.must(supports(3, Rules))

	before, _ := r.view().Info()
	r.must(Command{Who: principal.Of(1), Put: &Put{Key: key}})
	r.must(Command{Who: principal.Of(3), Delete: &Delete{Key: key}})
	r.refuse(Command{Who: principal.Of(3), Delete: &Delete{Key: key}}, errs.NotFound, "no key")
	if after, _ := r.view().Info(); after.Acts != before.Acts || after.Refusals != before.Refusals {
		t.Errorf("the audit log has grown: %+v, was %+v", after.Counters, before.Counters)
	}
	for _, who := range []principal.Principal{principal.Of(2), {Node: 1, UID: 0, User: "root"}} {
		r.refuse(Command{Who: who, Put: &Put{Key: key}}, errs.Permission, "there are keys")
	}
}

func TestAddressIsClaimedOrFloats(t *testing.T) {
	r, _ := objectStory(t)
	defer r.close()
	claim := func(addr string) ObjectChange { return ObjectChange{Object: Object{Kind: AddressObject, Name: addr}} }
	float := func(addr string) Command { return Command{Who: principal.Of(1), Put: &Put{Key: FloatingPrefix + addr}} }
	r.refuse(ObjectCommand(claim("192.0.2.1")), errs.Permission, "")
	r.must(byDaemon(claim("192.0.2.1")))
	r.refuse(float("192.0.2.1"), errs.Busy, "a job has")
	r.must(float("192.0.2.2"))
	r.refuse(byDaemon(claim("192.0.2.2")), errs.Exists, "floating")
	r.replay()
}
