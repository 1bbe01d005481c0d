package state

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
)

const anasKey, rootsKey = "UKANAAAAAAAAAAAAAAAA", "UKROOTAAAAAAAAAAAAAA"

func addShare(s Share) Command         { return SharingCommand(Sharing{AddShare: &s}) }
func setShare(s Share) Command         { return SharingCommand(Sharing{SetShare: &s}) }
func dropShare(d DropShare) Command    { return SharingCommand(Sharing{DropShare: &d}) }
func addAccessKey(k AccessKey) Command { return SharingCommand(Sharing{AddKey: &k}) }
func dropAccessKey(id string) Command  { return SharingCommand(Sharing{DropKey: id}) }

// keyID returns a different valid ID for each number.
func keyID(n int) string {
	return strings.Map(func(digit rune) rune { return 'A' + digit - '0' }, fmt.Sprintf("%020d", n))
}

// sharingStory is people with a share in a volume, and a key each for ana and root.
func sharingStory(t fataler) *replica {
	r := people(t)
	r.must(supports(1, SharingRules))
	r.must(supports(3, SharingRules))
	r.must(Command{AddVolume: &AddVolume{Name: "v", Dir: 1, Entry: "v", Voters: []ids.Node{1}}})
	r.must(addShare(Share{ID: 7, Name: "photos", Path: "/v/\xff", Root: ids.Volume(1).Root(), NFS: true, S3: true, WebDAV: true,
		ReadOnly: true, NoRootSquash: true, AnyPort: true, Allow: []string{"10.0.0.0/8", "fd00::/8"}, Address: "10.0.0.50"}))
	r.must(addAccessKey(AccessKey{ID: anasKey, Salt: [16]byte{1}, User: "ana", UID: 1000, GID: 100, Groups: []uint32{7}, Expires: 900}))
	r.must(addAccessKey(AccessKey{ID: rootsKey, User: "root"}))
	return r
}

func TestSharingLayoutIsGolden(t *testing.T) {
	r := sharingStory(t)
	defer r.close()
	var text strings.Builder
	for _, key := range [][]byte{new(r.view()).s.shareKey("photos"), new(r.view()).s.accessKeyKey(anasKey)} {
		value, _ := new(r.view()).s.Get(key)
		fmt.Fprintf(&text, "%x %x\n", key, value)
	}
	wantGolden(t, "testdata/sharing.golden", text.String())
	r.replay()
}

func FuzzSharingCommand(f *testing.F) {
	r := sharingStory(f)
	f.Cleanup(r.close)
	r.log = r.log[len(r.log)-3:]
	fuzzCommands(f, r)
}

func TestWhoMayShare(t *testing.T) {
	r := sharingStory(t)
	defer r.close()
	r.must(supports(1, ShareSettingsRules))
	r.must(supports(3, ShareSettingsRules))
	was := r.content()
	share := Share{ID: 8, Name: "docs", Root: 1, S3: true}
	ana := names(trusted, []string{"ana of store"})
	for what, c := range map[string]struct {
		Command
		may []string
	}{
		"add share":         {addShare(share), trusted},
		"change share":      {setShare(Share{ID: 7, Name: "photos", S3: true, Public: true}), trusted},
		"remove share":      {dropShare(DropShare{Name: "photos"}), trusted},
		"create ana's key":  {addAccessKey(AccessKey{ID: keyID(1), UID: 1000}), ana},
		"create root's key": {addAccessKey(AccessKey{ID: keyID(1)}), trusted},
		"revoke ana's key":  {dropAccessKey(anasKey), ana},
		"revoke root's key": {dropAccessKey(rootsKey), trusted},
		"both at once":      {SharingCommand(Sharing{AddShare: &share, AddKey: &AccessKey{ID: keyID(1), UID: 1000}}), nil},
	} {
		for name, who := range everybody {
			cmd := c.Command
			cmd.Who, cmd.Client, cmd.Seq, cmd.Now = who, 1, r.seq+1, 12345
			b := r.db.NewIndexedBatch() // never committed: each command meets the same state
			res := new(Machine).ApplyTo(b, space, r.index+1, wire.MustMarshal(cmd))
			allowed := !res.Refusal.refused()
			if allowed != slices.Contains(c.may, name) || allowed == (content(t, b) == was) {
				t.Errorf("%s by %s: %+v; may: %q", what, name, res, c.may)
			}
			if e := sure(NewView(b, space).NewestAudit(0, 1))[0]; e.Time != 12345 || (e.Err == 0) != allowed || e.On == "" {
				t.Errorf("%s by %s: the audit log has %+v", what, name, e)
			}
			b.Close()
		}
	}
}

func TestSharingNeedsItsRules(t *testing.T) {
	r := people(t)
	defer r.close()
	c := addShare(Share{ID: 8, Name: "docs", Root: 1, S3: true})
	r.refuse(c, errs.NotSupported, "upgrade all storage nodes")
	c.Rules = 0
	r.refuse(c, errs.Invalid, "0 things") // as an older release does
}

func TestShareRefusals(t *testing.T) {
	r := sharingStory(t)
	defer r.close()
	for _, name := range []string{"", "ab", "Docs", "my_docs", "-docs", "docs.", "a..b", "a.-b", "10.0.0.1", "a/b", "docs\n", "d\xffcs", strings.Repeat("a", 64)} {
		r.refuse(addShare(Share{ID: 8, Name: name, Root: 1, S3: true}), errs.Invalid, "S3 bucket")
	}
	for why, s := range map[string]Share{
		"no protocol":       {},
		"--allow must name": {NFS: true},
		"only to --nfs":     {S3: true, AnyPort: true},
		"not a network":     {S3: true, Allow: []string{"10.0.0.0/33"}},
		"not an IP address": {S3: true, Address: "nas"},
	} {
		s.ID, s.Name, s.Root = 8, "docs", 1
		r.refuse(addShare(s), errs.Invalid, why)
	}
	r.refuse(addShare(Share{ID: 8, Name: "photos", Root: 1, S3: true}), errs.Exists, "exists")
	r.refuse(addShare(Share{ID: 7, Name: "docs", Root: 1, S3: true}), errs.Invalid, "ID of its own")
	r.refuse(dropShare(DropShare{Name: "photos", ID: 8}), errs.NotFound, "no such share")

	deleteVolume := Command{UpdateVolume: &UpdateVolume{ID: 1, Delete: true}}
	r.refuse(deleteVolume, errs.NotEmpty, "unum share remove photos")
	r.must(dropShare(DropShare{Name: "photos", ID: 7}))
	r.must(deleteVolume)
	r.refuse(addShare(Share{ID: 8, Name: "docs", Root: ids.Volume(1).Root(), S3: true}), errs.NotFound, "being deleted")

	for i := range MaxShares {
		r.must(addShare(Share{ID: uint64(i + 1), Name: fmt.Sprintf("a-1.%d", i), Root: 1, WebDAV: true}))
	}
	r.refuse(addShare(Share{ID: 999, Name: "docs", Root: 1, S3: true}), errs.NoSpace, "limit")
}

func TestAccessKeys(t *testing.T) {
	r := sharingStory(t)
	defer r.close()
	r.refuse(addAccessKey(AccessKey{ID: "short"}), errs.Invalid, "malformed")
	r.refuse(addAccessKey(AccessKey{ID: keyID(0), UID: 3000}), errs.Invalid, "disabled")
	takeOver := addAccessKey(AccessKey{ID: rootsKey, UID: 1000})
	takeOver.Who = everybody["ana of store"]
	r.refuse(takeOver, errs.Exists, "exists")
	mistyped := dropAccessKey(keyID(0))
	mistyped.Who = everybody["ana of store"]
	r.refuse(mistyped, errs.NotFound, "no such key")

	for i := range MaxUserAccessKeys - 1 {
		r.must(addAccessKey(AccessKey{ID: keyID(i), UID: 1000}))
	}
	r.refuse(addAccessKey(AccessKey{ID: keyID(99), UID: 1000}), errs.NoSpace, "revoke one")

	before := sure(r.view().Revision())
	r.must(Command{DropUser: "ana"})
	if left := sure(r.view().AccessKeys()); len(left) != 1 || left[0].ID != rootsKey {
		t.Errorf("keys after ana was dropped: %+v", left)
	}
	other := sure(r.view().Rights(principal.Principal{Node: 1, UID: 4000}))
	events := slices.DeleteFunc(sure(r.view().Changes(before, 100)), func(e Event) bool { return e.Kind != KindAccessKey })
	if len(events) != MaxUserAccessKeys || slices.ContainsFunc(events, other.MaySee) {
		t.Errorf("a watcher misses revocations, or sees another user's: %+v", events)
	}
}

func TestShareSettingsNeedTheirRules(t *testing.T) {
	r := sharingStory(t)
	defer r.close()
	for _, c := range []Command{
		setShare(Share{ID: 7, Name: "photos", S3: true}),
		addShare(Share{ID: 8, Name: "docs", Root: 1, S3: true, Public: true}),
		addShare(Share{ID: 8, Name: "docs", Root: 1, S3: true, CORS: []string{"*"}}),
		addAccessKey(AccessKey{ID: keyID(1), ReadOnly: true}),
		addAccessKey(AccessKey{ID: keyID(1), Shares: []string{"photos"}}),
	} {
		r.refuse(c, errs.NotSupported, "upgrade all storage nodes")
	}
	r.refuse(Command{Rules: SharingRules, Sharing: &Sharing{SetShare: &Share{}}}, errs.Invalid, "exactly one") // as an older release does
}

func TestSetShare(t *testing.T) {
	r := sharingStory(t)
	defer r.close()
	r.must(supports(1, ShareSettingsRules))
	r.must(supports(3, ShareSettingsRules))
	was := sure(r.view().Shares())[0]
	next := Share{ID: 7, Name: "photos", Root: 1, Path: "/", S3: true, Public: true, CORS: []string{"*"}}
	r.must(setShare(next))
	r.refuse(setShare(next), errs.Stale, "meanwhile")
	r.refuse(setShare(Share{ID: 8, Name: "photos", Version: 1, S3: true}), errs.NotFound, "no such share")
	r.refuse(setShare(Share{ID: 7, Name: "photos", Version: 1, NFS: true}), errs.Invalid, "--allow")
	r.refuse(setShare(Share{ID: 7, Name: "photos", Version: 1, NFS: true, Allow: was.Allow, Public: true}), errs.Invalid, "--public")
	next.Root, next.Path, next.Created, next.Version = was.Root, was.Path, was.Created, 1
	if got := sure(r.view().Shares())[0]; !reflect.DeepEqual(got, next) {
		t.Errorf("got %+v, want %+v", got, next)
	}
	r.replay()
}

func TestLimitedKeysEndWithTheirShares(t *testing.T) {
	r := sharingStory(t)
	defer r.close()
	r.must(supports(1, ShareSettingsRules))
	r.must(supports(3, ShareSettingsRules))
	both := addAccessKey(AccessKey{ID: keyID(1), Shares: []string{"docs", "photos"}})
	r.refuse(both, errs.NotFound, `no share "docs"`)
	r.must(addShare(Share{ID: 8, Name: "docs", Root: 1, S3: true}))
	r.must(both)
	r.must(dropShare(DropShare{Name: "docs"}))
	if k := sure(r.view().AccessKey(keyID(1))); !slices.Equal(k.Shares, []string{"photos"}) {
		t.Errorf("the key is for %q", k.Shares)
	}
	r.must(dropShare(DropShare{Name: "photos"}))
	if keys := sure(r.view().AccessKeys()); len(keys) != 2 || keys[0].ID != anasKey || keys[1].ID != rootsKey {
		t.Errorf("want only the unlimited keys, got %+v", keys)
	}
	r.replay()
}
