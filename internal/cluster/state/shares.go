package state

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/kv"
)

const (
	// SharingRules is the rule version that adds shares and access keys.
	SharingRules = 1
	// ShareSettingsRules adds changes to a share, public shares, CORS origins and limited access keys.
	ShareSettingsRules = 2
	// MaxShares bounds the shares; every storage node keeps them all in memory.
	MaxShares = 256
	// MaxAllow bounds the networks of one share, which a server searches for each request.
	MaxAllow = 64
	// MaxOrigins bounds the CORS origins of one share likewise.
	MaxOrigins = 64
	// maxOrigin is the length of an origin with the longest DNS name, rounded up.
	maxOrigin = 300
)

// Share is an exported directory. Its ID, name and directory never change.
type Share struct {
	ID      uint64    `cbor:"1,keyasint"` // random; it tells the share from an earlier one with its name
	Name    string    `cbor:"2,keyasint"`
	Path    string    `cbor:"3,keyasint"` // where Root was when the share was added
	Root    ids.Inode `cbor:"4,keyasint"`
	Created int64     `cbor:"5,keyasint,omitempty"` // cluster time, ns; the machine sets it

	NFS          bool     `cbor:"6,keyasint,omitempty"`
	S3           bool     `cbor:"7,keyasint,omitempty"`
	WebDAV       bool     `cbor:"8,keyasint,omitempty"`
	ReadOnly     bool     `cbor:"9,keyasint,omitempty"`
	NoRootSquash bool     `cbor:"10,keyasint,omitempty"`
	AnyPort      bool     `cbor:"11,keyasint,omitempty"`
	Allow        []string `cbor:"12,keyasint,omitempty"` // networks in CIDR notation; empty: all
	Address      string   `cbor:"13,keyasint,omitempty"` // the floating address, if any

	// These need ShareSettingsRules.
	Public  bool     `cbor:"14,keyasint,omitempty"` // S3 and WebDAV clients may read without a key
	CORS    []string `cbor:"15,keyasint,omitempty"` // the origins whose pages may use the share, or "*"
	Version uint64   `cbor:"16,keyasint,omitempty"` // how often it was changed; the machine sets it
}

// Sharing makes one change to the shares or the access keys.
type Sharing struct {
	AddShare  *Share     `cbor:"1,keyasint,omitempty"`
	DropShare *DropShare `cbor:"2,keyasint,omitempty"`
	AddKey    *AccessKey `cbor:"3,keyasint,omitempty"`
	DropKey   string     `cbor:"4,keyasint,omitempty"` // the ID
	// SetShare replaces the settings of the share that has its Name, ID and Version.
	SetShare *Share `cbor:"5,keyasint,omitempty"`
}

// DropShare removes a share.
type DropShare struct {
	Name string `cbor:"1,keyasint"`
	ID   uint64 `cbor:"2,keyasint,omitempty"` // unless 0, the share must have this ID
}

// SharingCommand returns the command that makes a change.
func SharingCommand(s Sharing) Command {
	c := Command{Rules: SharingRules, Sharing: &s}
	if x, k := s.AddShare, s.AddKey; s.SetShare != nil || x != nil && (x.Public || len(x.CORS) > 0) || k != nil && (k.ReadOnly || len(k.Shares) > 0 || k.Mask != nil) {
		c.Rules = ShareSettingsRules
	}
	return c
}

// dropSettings removes the fields that a release without ShareSettingsRules ignores.
func (s *Sharing) dropSettings() {
	s.SetShare = nil
	if x := s.AddShare; x != nil {
		x.Public, x.CORS = false, nil
	}
	if k := s.AddKey; k != nil {
		k.Mask = nil
		k.ReadOnly, k.Shares = false, nil
	}
}

// single reports whether s asks for exactly one change.
func (s *Sharing) single() bool {
	asked := []bool{s.AddShare != nil, s.DropShare != nil, s.AddKey != nil, s.DropKey != "", s.SetShare != nil}
	return len(slices.DeleteFunc(asked, func(is bool) bool { return !is })) == 1
}

// act describes the change for the audit log.
func (s *Sharing) act() (what, on string) {
	switch {
	case s.AddShare != nil:
		return "add share", s.AddShare.summary()
	case s.SetShare != nil:
		return "change share", s.SetShare.summary()
	case s.DropShare != nil:
		return "remove share", s.DropShare.Name
	case s.AddKey != nil:
		return "create access key", s.AddKey.summary()
	}
	return "revoke access key", s.DropKey
}

// summary puts what matters most to an auditor first, because the audit log truncates it.
func (s *Share) summary() string {
	words := []string{s.Name}
	for _, f := range []struct {
		set  bool
		flag string
	}{{s.Public, "--public"}, {s.NFS, "--nfs"}, {s.S3, "--s3"}, {s.WebDAV, "--webdav"}, {s.ReadOnly, "--read-only"}, {s.NoRootSquash, "--no-root-squash"},
		{s.AnyPort, "--any-port"}, {len(s.Allow) > 0, "--allow " + strings.Join(s.Allow, ",")}, {s.Address != "", "--address " + s.Address},
		{len(s.CORS) > 0, "--cors " + strings.Join(s.CORS, ",")}} {
		if f.set {
			words = append(words, f.flag)
		}
	}
	return strings.Join(append(words, s.Path), " ")
}

func (t *txn) sharing(s *Sharing) Refusal {
	switch {
	case !s.single():
		return no(errs.Invalid, "the command must make exactly one change to shares or access keys")
	case s.AddShare != nil:
		return t.addShare(*s.AddShare)
	case s.SetShare != nil:
		return t.setShare(*s.SetShare)
	case s.DropShare != nil:
		return t.dropShare(s.DropShare)
	case s.AddKey != nil:
		return t.addAccessKey(*s.AddKey)
	}
	return t.dropAccessKey(s.DropKey)
}

var (
	// bucketName matches the names that S3 clients accept, except for their length.
	bucketName = regexp.MustCompile(`^[a-z0-9]([a-z0-9-]*[a-z0-9])?(\.[a-z0-9]([a-z0-9-]*[a-z0-9])?)*$`)
	// addressName matches what they would take for an IPv4 address.
	addressName = regexp.MustCompile(`^\d+\.\d+\.\d+\.\d+$`)
)

// Check returns why the machine would refuse the share whatever the state, or nil.
func (s *Share) Check() error { return s.check().Error("", "") }

func (s *Share) check() Refusal {
	switch {
	case len(s.Name) < 3 || len(s.Name) > 63 || !bucketName.MatchString(s.Name) || addressName.MatchString(s.Name):
		return no(errs.Invalid, "the name must be valid for an S3 bucket: 3 to 63 lower-case letters, digits, dashes and dots, with a letter or digit at both ends and beside each dot, and not an IP address")
	case !s.NFS && !s.S3 && !s.WebDAV:
		return no(errs.Invalid, "no protocol was chosen; give --nfs, --s3 or --webdav")
	case s.NFS && len(s.Allow) == 0:
		return no(errs.Invalid, "NFS believes the user IDs that a client sends, so --allow must name the trusted clients, such as 192.168.1.0/24")
	case !s.NFS && (s.NoRootSquash || s.AnyPort):
		return no(errs.Invalid, "--no-root-squash and --any-port apply only to --nfs")
	case !s.S3 && !s.WebDAV && (s.Public || len(s.CORS) > 0):
		return no(errs.Invalid, "--public and --cors apply only to --s3 and --webdav")
	case len(s.CORS) > MaxOrigins:
		return no(errs.TooLarge, "%d origins, limit %d", len(s.CORS), MaxOrigins)
	case slices.ContainsFunc(s.CORS, func(o string) bool { return o == "" || len(o) > maxOrigin }):
		return no(errs.Invalid, "an origin must have 1 to %d bytes", maxOrigin)
	case len(s.Allow) > MaxAllow:
		return no(errs.TooLarge, "%d networks, limit %d", len(s.Allow), MaxAllow)
	case len(s.Path) > MaxPath:
		return no(errs.TooLong, "a path of %d bytes, limit %d", len(s.Path), MaxPath)
	}
	for _, a := range s.Allow {
		if _, err := netip.ParsePrefix(a); err != nil {
			return no(errs.Invalid, "%q is not a network", shown(a))
		}
	}
	if a, err := netip.ParseAddr(s.Address); s.Address != "" && (err != nil || a.Zone() != "") {
		return no(errs.Invalid, "%q is not an IP address", shown(s.Address))
	}
	return done
}

func (s *store) shareKey(name string) []byte { return append(s.Key(tagShare), name...) }

func (s *store) shares() (out []Share) {
	scanValues(s, s.Key(tagShare), kv.After(s.Key(tagShare)), func(x Share) bool {
		out = append(out, x)
		return true
	})
	return out
}

func (t *txn) addShare(s Share) Refusal {
	if r := s.check(); r.refused() {
		return r
	}
	all := t.shares()
	switch {
	case slices.ContainsFunc(all, func(x Share) bool { return x.Name == s.Name }):
		return no(errs.Exists, "a share with this name exists")
	case s.Root == 0 || s.ID == 0 || slices.ContainsFunc(all, func(x Share) bool { return x.ID == s.ID }):
		return no(errs.Invalid, "a share needs a directory and an ID of its own")
	case len(all) >= MaxShares:
		return no(errs.NoSpace, "there are %d shares, limit %d", len(all), MaxShares)
	}
	if in := s.Root.Volume(); in != 0 {
		if v, ok := t.volume(in); !ok || v.State == VolumeDeleting {
			return no(errs.NotFound, "the directory's volume is being deleted")
		}
	}
	s.Created, s.Version = t.now, 0
	t.saveShare(s)
	return done
}

func (t *txn) setShare(s Share) Refusal {
	var was Share
	switch {
	case !t.Load(t.shareKey(s.Name), &was) || was.ID != s.ID:
		return no(errs.NotFound, "there is no such share")
	case was.Version != s.Version:
		return no(errs.Stale, "the share was changed meanwhile")
	}
	s.Path, s.Root, s.Created, s.Version = was.Path, was.Root, was.Created, was.Version+1
	if r := s.check(); r.refused() {
		return r
	}
	t.saveShare(s)
	return done
}

func (t *txn) saveShare(s Share) {
	t.count.Revision++
	t.save(t.shareKey(s.Name), s)
	t.event(KindShare, s.Name, false)
}

func (t *txn) dropShare(c *DropShare) Refusal {
	var s Share
	if !t.Load(t.shareKey(c.Name), &s) || c.ID != 0 && c.ID != s.ID {
		return no(errs.NotFound, "there is no such share")
	}
	t.count.Revision++
	t.delete(t.shareKey(s.Name))
	t.event(KindShare, s.Name, true)
	t.dropShareFromKeys(s.Name)
	return done
}

// Shares returns the shares in order of name.
func (v View) Shares() (_ []Share, err error) {
	defer kv.Catch(&err)
	return v.s.shares(), nil
}
