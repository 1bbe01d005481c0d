package definitions

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/job/driver/vm"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/service/alert"
	"github.com/unum-os/unum/internal/service/schedulestate"
	"github.com/unum-os/unum/internal/service/secret"
	"github.com/unum-os/unum/internal/service/servicestate"
	"github.com/unum-os/unum/internal/service/vmapi"
)

var update = flag.Bool("update", false, "rewrite the stored document of the current version")

const (
	keyID    = "UKAAAAAAAAAAAAAAAAAA"
	password = "correct horse"
	webhook  = "https://hook.invalid/token"
)

func launch(options []byte) []byte {
	ana := idmap.IDs{UID: 1000}
	return wire.MustMarshal(proto.Launch{UID: 1000, As: &jobstate.Person{Name: "ana", Tree: ana, Home: ana, Seen: 99}, Options: options})
}

func submission(name string, after ...queuestate.Dependency) *queuestate.Submit {
	return &queuestate.Submit{Launch: launch(nil), Submission: queuestate.Submission{UID: 1000, Name: name, Token: [16]byte{name[0], name[1]},
		Request: queuestate.Request{Each: queuestate.Amount{CPUs: 1}, Nodes: 1, After: after, On: []ids.Node{1}}}}
}

// original returns a cluster that has some of everything.
func original(t testing.TB) *rig {
	r := newRig(t, "old", "ana:x:1000:\nbob:x:1001:")
	r.admin(state.Command{PutUser: &state.User{Name: "eve", UID: 4001, GID: 4001, Admin: true}})
	for key, value := range map[string]string{"settings/patience": "1h", "user/1000/x": "y", "settings/drained/n1": "1", catalog.PlacementKey: "{}",
		state.VolumesKey: fmt.Sprintf(`[{"id":%d,"quota":7000000,"session":true}]`, r.addVolume("v"))} {
		r.admin(state.Command{Put: &state.Put{Key: key, Value: []byte(value)}})
	}
	r.admin(state.SharingCommand(state.Sharing{AddShare: &state.Share{ID: 5, Name: "pub", Path: "/before", Root: r.inodes["/pub"], S3: true, CORS: []string{"*"}, Address: "192.0.2.7"}}))
	r.admin(state.SharingCommand(state.Sharing{AddKey: &state.AccessKey{ID: keyID, UID: 1000, User: "ana", ReadOnly: true, Shares: []string{"pub"}}}))

	o := state.Object{Kind: state.SecretObject, Name: "1000/db", Owner: 1000, Value: wire.MustMarshal(map[int]any{1: []byte(password)})}
	o.Value = must(secret.Seal(r.key, o))
	r.put(o)
	o = state.Object{Kind: state.AlertObject, Name: "alert/ops", Value: wire.MustMarshal(map[int]any{1: wire.MustMarshal(map[int]any{1: webhook})})}
	o.Value = must(alert.Seal(r.key, o, 0))
	r.put(o)
	r.put(state.Object{Kind: state.PowerObject, Name: "settings"})
	r.put(state.Object{Kind: state.PowerObject, Name: "n1"})
	r.put((&servicestate.Service{Name: "web", Owner: 1000, Wanted: 2, Replicas: []servicestate.Replica{{Job: 9}},
		Current: servicestate.Version{Launch: launch(nil), Home: 3, Address: "192.0.2.8",
			Run: servicestate.Run{Released: true, Finished: 1, Job: 8}, Spec: servicestate.Spec{Secrets: []string{"db"}}}}).Object())
	r.put((&servicestate.Service{Name: "going", Removing: true}).Object())
	machine := vm.Machine{Disk: vm.Disk{Path: "disk.img", Inode: 77}, Seed: &vm.Seed{Address: "192.0.2.9/24"}}
	r.put((&servicestate.Service{Name: "guest", VM: true, Wanted: 1, Current: servicestate.Version{Launch: launch(wire.MustMarshal(machine))}}).Object())
	run := submission("nightly")
	r.put(state.Object{Kind: state.ScheduleObject, Name: "0/nightly", Value: wire.MustMarshal(schedulestate.Schedule{When: "@daily", Job: run,
		Last: schedulestate.Run{Result: schedulestate.Running, Token: run.Submission.Token}})})
	r.queue(queuestate.Command{Submit: run})

	// Task 0 completes, 1 runs, 2 is cancelled, and 3 and 4 wait.
	array := submission("array")
	array.Submission.Array = queuestate.Ranges{{First: 10, Last: 50, Step: 10}}
	id := r.queue(queuestate.Command{Submit: array})
	start := func(job ids.Job) queuestate.Start {
		return queuestate.Start{Job: job, Nodes: []ids.Node{1}, Each: queuestate.Amount{CPUs: 1}}
	}
	r.queue(queuestate.Command{Decision: &queuestate.Decision{Starts: []queuestate.Start{start(id + 1), start(id + 2)}}})
	ended := must(r.view().Job(id + 1))
	ended.State = jobstate.Exited
	r.node(state.Command{PutJobs: jobstate.Reports{ended}})
	r.queue(queuestate.Command{Change: &queuestate.Change{Op: queuestate.OpCancel, Job: id + 3}})
	r.queue(queuestate.Command{Submit: submission("sum", queuestate.Dependency{Job: id, When: queuestate.AfterAny}, queuestate.Dependency{Job: id + 1}, queuestate.Dependency{Job: id + 2})})
	r.queue(queuestate.Command{Submit: submission("doomed", queuestate.Dependency{Job: id + 3})})
	return r
}

// fresh returns a cluster on whose node ana and bob have exchanged their UIDs.
func fresh(t testing.TB) *rig { return newRig(t, "new", "bob:x:1000:\nana:x:1001:") }

func same(t *testing.T, what string, got, want any) {
	t.Helper()
	if g, w := fmt.Sprintf("%+v", got), fmt.Sprintf("%+v", want); g != w {
		t.Errorf("%s:\n got %s\nwant %s", what, g, w)
	}
}

func mentions(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, p := range parts {
		if !strings.Contains(text, p) {
			t.Errorf("%q is not in:\n%s", p, text)
		}
	}
}

// checkRestored compares a cluster with the document of original.
func checkRestored(t *testing.T, r *rig, was *Document) {
	t.Helper()
	is := r.export(&r.key)
	same(t, "users", is.Users, []state.User{{Name: "eve", UID: 4001, GID: 4001, Admin: true}})
	same(t, "UID map", is.People[idmap.User], []idmap.Claim{{Name: "ana", Number: 1000}, {Name: "bob", Number: 1001}})
	var keys []string
	all, _, _ := r.view().List("", "", 99)
	for _, k := range all {
		keys = append(keys, k.Key+"="+string(k.Value))
	}
	same(t, "keys", keys, "[settings/patience=1h user/1000/x=y]")
	same(t, "volume", r.settings[1], catalog.VolumeSettings{ID: 1, Quota: 7000000, Session: true})
	share := was.Shares[0]
	share.Root = r.inodes["/pub"]
	same(t, "shares", is.Shares, []state.Share{share})
	k := is.AccessKeys[0]
	if *k.Key.Mask == k.Secret {
		t.Error("the cluster state has the key's secret")
	}
	k.Key.Salt, k.Key.Mask = was.AccessKeys[0].Key.Salt, nil
	same(t, "access key", k, was.AccessKeys[0])
	same(t, "secret, power and alert", is.Objects[:3], was.Objects[:3])
	same(t, "objects", len(is.Objects), 6)
	same(t, "usage", is.Usage, [][]queuestate.Usage{{{Hour: now.UnixNano(), UID: 1000, Jobs: 1}}})

	web, guest := must(servicestate.Get(r.view(), "web")), must(servicestate.Get(r.view(), "guest"))
	same(t, "service", []any{web.Owner, web.Wanted, web.Replicas, web.Current.Home, web.Current.Address, decode[proto.Launch](web.Current.Launch).As.Home.UID}, "[1000 2 [] n1 192.0.2.8 1001]")
	same(t, "progress, without the release by its dependencies", web.Current.Run, servicestate.Run{Finished: 1})
	inode := uint64(r.inodes["disk.img"])
	same(t, "machine", []any{guest.Wanted, decode[vm.Machine](decode[proto.Launch](guest.Current.Launch).Options).Disk.Inode, guest.Current.Holds},
		[]any{1, inode, []string{vmapi.DiskHold(inode), "address 192.0.2.9"}})
	nightly := decode[schedulestate.Schedule](is.Objects[5].Value)
	same(t, "schedule", []any{nightly.When, nightly.Last.Result, nightly.Progress.Cursor}, []any{"@daily", "", now.Unix()})

	same(t, "jobs", len(is.Jobs), 2)
	array, sum := is.Jobs[0].Submission, is.Jobs[1].Submission
	same(t, "array", []any{array.ID, array.Held, array.Tasks(), array.Completed, array.Indexes(array.Pending), array.Dropped.Count()},
		[]any{was.NextJob, true, 5, 1, queuestate.Ranges{{First: 20, Last: 20, Step: 1}, {First: 40, Last: 50, Step: 10}}, 1})
	same(t, "dependent", []any{sum.Held, sum.Request.After}, []any{true, []queuestate.Dependency{{Job: array.ID, When: queuestate.AfterAny}, {Job: array.ID + 2}}})
}

// The restore is interrupted at each of its commands in turn, and then repeated.
func TestRestore(t *testing.T) {
	old := original(t)
	doc := old.export(&old.key)
	for k := uint64(1); !t.Failed(); k++ {
		r := fresh(t)
		r.cutAt = r.index + k
		notes, err := r.restore(doc)
		if r.cutAt = 0; err == nil {
			checkRestored(t, r, doc)
			mentions(t, notes, `no host named "old", so the host "new" takes`, "unum port grant", "queued jobs (2) are held", "can never be met")
			same(t, "interruptions", k > 15, true)
			return
		}
		if _, err := r.restore(doc); err != nil && !strings.Contains(err.Error(), "already been completed") {
			t.Fatalf("after command %d: %v", k, err)
		}
		checkRestored(t, r, doc)
	}
}

func TestStoredDocument(t *testing.T) {
	if *update {
		old := original(t)
		must(0, os.WriteFile(fmt.Sprint("testdata/document.", version), must(old.export(&old.key).Encode()), 0o644))
	}
	for v := 1; v <= version; v++ {
		doc, r := must(Decode(must(os.ReadFile(fmt.Sprint("testdata/document.", v))))), fresh(t)
		must(r.restore(doc))
		checkRestored(t, r, doc)
	}
}

func TestSecretsOnlyOnRequest(t *testing.T) {
	old := original(t)
	with, without := old.export(&old.key), old.export(nil)
	for _, text := range []string{password, webhook, string(with.AccessKeys[0].Secret[:])} {
		same(t, text, []bool{bytes.Contains(must(with.Encode()), []byte(text)), bytes.Contains(must(without.Encode()), []byte(text))}, "[true false]")
	}
	mentions(t, must(fresh(t).restore(without)), "secrets (1)", "access keys (1)", "alerts (1)", "unum secret set db --user 1000")
}

func TestWhatDoesNotFit(t *testing.T) {
	old, r := original(t), fresh(t)
	r.network = "198.51.100."
	delete(r.inodes, "/pub")
	mentions(t, must(r.restore(old.export(&old.key))), "instead of 192.0.2.8", "vm guest is stopped", "share pub is not restored", "none of its shares")
	guest := must(servicestate.Get(r.view(), "guest"))
	l := decode[proto.Launch](guest.Current.Launch)
	same(t, "machine", []any{guest.Wanted, decode[vm.Machine](l.Options).Seed.Address, l.Net.Mode}, []any{0, "", jobstate.PrivateNetwork})
	same(t, "address", must(servicestate.Get(r.view(), "web")).Current.Address, "")
	same(t, "keys", must(r.view().AccessKeys()), "[]")
}

// A user who buries a shared directory or a mount point must not prevent backups or restores.
func TestBuriedDirectories(t *testing.T) {
	old := original(t)
	for _, at := range []string{"/pub", "/a/v"} {
		old.inodes[strings.Repeat("/deep", 1000)+at] = old.inodes[at]
		delete(old.inodes, at)
	}
	mentions(t, must(fresh(t).restore(old.export(&old.key))), "share pub: the path", "a restore uses /unum/v.")
}

func TestHalfDeletedVolume(t *testing.T) {
	old := original(t)
	old.admin(state.Command{UpdateVolume: &state.UpdateVolume{ID: 1, Delete: true}})
	_, err := Export(Source{View: old.view(), Path: func(ids.Inode) (string, error) { return "/", nil }})
	mentions(t, fmt.Sprint(err), "deletion of volume v has not finished")
	delete(old.inodes, "/a/v")
	same(t, "volumes", len(old.export(nil).Volumes), 1)
}

func TestClusterInUse(t *testing.T) {
	old := original(t)
	doc := old.export(nil)
	for word, use := range map[string]func(*rig){
		"files":     func(r *rig) { r.names = []string{"thesis"} },
		"volumes":   func(r *rig) { r.addVolume("v") },
		"users":     func(r *rig) { r.admin(state.Command{PutUser: &state.User{Name: "u", UID: 9}}) },
		"queued":    func(r *rig) { r.queue(queuestate.Command{Submit: submission("job")}) },
		"schedules": func(r *rig) { r.put(state.Object{Kind: state.ScheduleObject, Name: "0/s"}) },
		"completed": func(r *rig) { must(r.restore(doc)) },
		"another":   func(r *rig) { must(r.phase(old.export(&old.key)).Begin(t.Context())) },
		"services": func(r *rig) { // since an interruption
			must(r.phase(doc).Begin(t.Context()))
			r.put(state.Object{Kind: state.ServiceObject, Name: "s"})
		},
	} {
		r := fresh(t)
		use(r)
		before := r.index
		_, err := r.restore(doc)
		if same(t, "check", r.phase(doc).Check(t.Context()), err); !errs.Has(err, errs.NotEmpty) || !strings.Contains(err.Error(), word) || r.index != before {
			t.Errorf("%s: %v, after %d commands", word, err, r.index-before)
		}
	}
	mentions(t, fmt.Sprint(old.phase(doc).Finish(t.Context())), "no restore has begun")
}

func TestDaemonDirectoriesAreNoUse(t *testing.T) {
	r := fresh(t)
	r.names = []string{".agents", ".notices"}
	must(0, r.phase(original(t).export(nil)).Check(t.Context()))
}

// An export names a lost volume but no placeholder, and skips none while a recovery may bring it back.
func TestSkippedVolumes(t *testing.T) {
	r := fresh(t)
	r.addVolume("v")
	r.admin(state.Command{AddVolume: &state.AddVolume{Name: "placeholder", Dir: ids.RootInode, Entry: "p", Voters: []ids.Node{1}}})
	e := &exporter{Source: Source{View: r.view(), Path: func(ids.Inode) (string, error) { return "/", nil }}, listed: map[ids.Volume]state.Volume{},
		members: map[ids.Node]state.Member{1: {Role: state.RoleStore, State: state.Removed}}}
	must(0, e.volumes())
	same(t, "omitted", len(e.doc.Omitted), 1)
	mentions(t, e.doc.Omitted[0], "volume v: it is lost")
	e.Recovering = true
	mentions(t, fmt.Sprint(e.volumes()), "a recovery has not finished")
}

func TestBadDocuments(t *testing.T) {
	old := original(t)
	good := must(old.export(nil).Encode())
	for i := range good {
		flipped := bytes.Clone(good)
		flipped[i] ^= 1
		for _, b := range [][]byte{good[:i], flipped} {
			if _, err := Decode(b); !errs.Has(err, errs.Corrupt) {
				t.Fatalf("byte %d: %v", i, err)
			}
		}
	}
	_, err := Decode(seal(version+1, []byte{0}))
	same(t, "next version", err, errNewer)
	for word, spoil := range map[string]func(*Document){
		"newer":        func(d *Document) { d.Rules = state.Rules + 1 },
		"release":      func(d *Document) { d.Objects[0].Kind = 99 },
		"has the path": func(d *Document) { d.Volumes[1].Path = "/../etc" },
		"unknown":      func(d *Document) { d.Jobs = d.Jobs[1:] },
		"refers":       func(d *Document) { d.Launches = nil },
		"progress":     func(d *Document) { d.Jobs[0].Submission.Completed = 2 },
		"usage":        func(d *Document) { d.Usage[0][0].Hour = -1 },
	} {
		doc := old.export(nil)
		spoil(doc)
		_, err := doc.Encode()
		if err == nil {
			_, err = fresh(t).restore(doc)
		}
		mentions(t, fmt.Sprint(err), word)
	}
}

func FuzzRestore(f *testing.F) {
	old := original(f)
	f.Add(wire.MustMarshal(old.export(&old.key)))
	f.Fuzz(func(t *testing.T, body []byte) {
		if doc, err := Decode(seal(version, body)); err == nil {
			_, _ = fresh(t).restore(doc) // it must not panic
		}
	})
}

// Only the version keeps an older release from restoring a document without the parts that it does not know.
func TestDocumentNamesTheVersionThatItNeeds(t *testing.T) {
	r := original(t)
	same(t, "version", r.export(nil).Rules, uint8(clusterversion.Oldest))
	r.put(state.Object{Kind: state.ScheduleObject, Name: "0/outer", Value: wire.MustMarshal(schedulestate.Schedule{When: "@daily", Volume: "root", Alone: true})})
	same(t, "version with --alone", r.export(nil).Rules, uint8(clusterversion.NestedSchedules.Since))
}

// A backup of release 0.4 names an older version, and has the lease of a roll if it was taken during one. That would
// block a roll of the new cluster.
func TestOldDocumentIsRestored(t *testing.T) {
	old, r := original(t), fresh(t)
	doc := old.export(&old.key)
	doc.Rules, doc.Keys = 2, append(doc.Keys, state.Put{Key: catalog.RollKey, Value: []byte("{}")})
	must(r.restore(doc))
	checkRestored(t, r, doc)
}
