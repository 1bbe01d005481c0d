package definitions

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/auth/pki"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/cluster/state"
	"github.com/unum-os/unum/internal/gateway/shares"
	"github.com/unum-os/unum/internal/member/catalog"
	"github.com/unum-os/unum/internal/member/owned"
	"github.com/unum-os/unum/internal/member/signon"
	"github.com/unum-os/unum/internal/service/alert"
	"github.com/unum-os/unum/internal/service/https/certs"
	"github.com/unum-os/unum/internal/service/power"
	"github.com/unum-os/unum/internal/service/schedulestate"
	"github.com/unum-os/unum/internal/service/secret"
	"github.com/unum-os/unum/internal/service/servicestate"
)

// kinds are the kinds of objects in a document, in the order of their restoration.
var kinds = []state.ObjectKind{state.SecretObject, state.PowerObject, state.AlertObject, state.HostGrantObject, state.CertificateObject,
	state.SignOnObject, state.QueueSettingsObject, state.ServiceObject, state.ScheduleObject}

// transientKey reports whether a key describes the cluster's own nodes, or is exported in another form.
func transientKey(key string) bool {
	return key == catalog.PlacementKey || key == state.VolumesKey || strings.HasPrefix(key, state.FloatingPrefix) || strings.HasPrefix(key, jobstate.DrainedPrefix) ||
		strings.HasPrefix(key, catalog.MaintenancePrefix) || key == catalog.RollKey
}

// Source is a cluster whose definitions are exported.
type Source struct {
	View  state.View // of one moment
	Mount string
	Key   *pki.Secret // nil: omit what is secret
	// Path returns where a directory is now, from the root of the shared file system.
	Path func(ids.Inode) (string, error)
	// Recovering says that a recovery is unfinished, so a volume that seems lost may return.
	Recovering bool
}

type exporter struct {
	Source
	doc       Document
	scheduled map[[16]byte]bool // tokens of the schedules' current jobs
	members   map[ids.Node]state.Member
	listed    map[ids.Volume]state.Volume
}

// Export returns a cluster's definitions.
func Export(src Source) (*Document, error) {
	e := &exporter{Source: src, scheduled: map[[16]byte]bool{}, members: map[ids.Node]state.Member{}, listed: map[ids.Volume]state.Volume{}}
	for _, step := range []func() error{e.cluster, e.users, e.keys, e.volumes, e.shares, e.accessKeys, e.objects, e.jobs} {
		if err := step(); err != nil {
			return nil, err
		}
	}
	return &e.doc, nil
}

func (e *exporter) omit(format string, args ...any) {
	e.doc.Omitted = appendLine(e.doc.Omitted, format, args...)
}

// withholds reports whether secret things of some kind stay out of the document, and lists them as omitted.
func (e *exporter) withholds(what string, count int) bool {
	if e.Key == nil && count > 0 {
		e.omit("%s (%d): only an encrypted backup contains them", what, count)
	}
	return e.Key == nil
}

func (e *exporter) cluster() error {
	info, err := e.View.Info()
	if err != nil {
		return err
	}
	// The previous release can restore the document, unless a definition needs a later feature.
	e.doc = Document{Rules: uint8(clusterversion.Oldest), Mount: e.Mount, NextJob: info.NextJob, Nodes: map[ids.Node]string{}}
	members, err := e.View.Members()
	for _, m := range members {
		if e.members[m.ID] = m; m.Role == state.RoleStore {
			e.doc.Nodes[m.ID] = m.Hostname
		}
	}
	return err
}

func (e *exporter) users() (err error) {
	if e.doc.Users, err = e.View.Users(); err != nil {
		return err
	}
	people, err := e.View.People()
	if err != nil || people.Table == nil {
		return err
	}
	return wire.Unmarshal(people.Table, &e.doc.People)
}

func (e *exporter) keys() error {
	for from := ""; ; {
		page, more, err := e.View.List("", from, state.MaxKeys)
		for _, k := range page {
			if from = k.Key; !transientKey(k.Key) {
				e.doc.Keys = append(e.doc.Keys, state.Put{Key: k.Key, Value: k.Value})
			}
		}
		if err != nil || !more {
			return err
		}
	}
}

// maxPath bounds the bytes of a mount point or a shared directory. It leaves room for any cluster's mount.
const maxPath = state.MaxPath - 512

var errBelowLost = errors.New("its path leads through a lost volume")

// locate is Source.Path for a directory that a restore must find. Class TooLong: its owner has moved it out of reach.
func (e *exporter) locate(dir ids.Inode) (string, error) {
	if catalog.BelowLost(dir, func(id ids.Volume) (state.Volume, bool) { v, ok := e.listed[id]; return v, ok }, e.members) {
		return "", errBelowLost
	}
	at, err := e.Path(dir)
	if len(at) > maxPath || errs.Has(err, errs.Loop) {
		return "", errs.TooLong.Err()
	}
	return at, err
}

func gone(err error) bool { return errs.Has(err, errs.NotFound) || errs.Has(err, errs.Stale) }

func (e *exporter) volumes() error {
	all, err := e.View.Volumes()
	if err != nil {
		return err
	}
	for _, v := range all.List {
		e.listed[v.ID] = v
	}
	for _, v := range catalog.WithRoot(all) {
		if v.Mount == 0 { // being created, or a recovery's placeholder: it has no files
			continue
		}
		if v.ID != 0 && catalog.Lost(&v, e.members) {
			if e.Recovering {
				return errs.E(errs.Busy, "", "", "volume %s has no replica, and a recovery has not finished", v.Name).WithRemedy("finish unum recover, then repeat this command")
			}
			e.omit("volume %s: it is lost, because its nodes were removed; only earlier backups can have it", v.Name)
			continue
		}
		if site := catalog.SettingsOf(v).Mirror.Site; site != "" {
			e.omit("volume %s: it is a mirror of site %s", v.Name, site)
			continue
		}
		at, err := e.locate(v.Mount)
		switch {
		case v.State == state.VolumeDeleting && gone(err):
			continue
		case v.State == state.VolumeDeleting: // it may yet stay
			return errs.E(errs.Busy, "", "", "the deletion of volume %s has not finished", v.Name).WithRemedy("unum volume delete %s, then repeat this command", v.Name)
		case errs.Has(err, errs.TooLong):
			at = "/" + v.Name + "." + rand.Text()
			e.omit("the mount point of volume %s, whose path is too long; a restore uses %s", v.Name, path.Join(e.Mount, at))
		case errors.Is(err, errBelowLost):
			at = "/" + v.Name + "." + rand.Text()
			e.omit("the mount point of volume %s, which is in a lost volume; a restore uses %s", v.Name, path.Join(e.Mount, at))
		case err != nil:
			return errs.Wrap(err, "locate volume", v.Name)
		}
		e.doc.Volumes = append(e.doc.Volumes, Volume{Name: v.Name, Path: at, Settings: catalog.SettingsOf(v)})
	}
	slices.SortFunc(e.doc.Volumes, func(a, b Volume) int { return cmp.Compare(a.Path, b.Path) })
	return nil
}

func (e *exporter) shares() error {
	all, err := e.View.Shares()
	if err != nil {
		return err
	}
	for _, s := range all {
		switch s.Path, err = e.locate(s.Root); {
		case errs.Has(err, errs.TooLong):
			e.omit("share %s: the path of its directory is too long", s.Name)
		case errors.Is(err, errBelowLost):
			e.omit("share %s: %v", s.Name, err)
		case gone(err):
			e.omit("share %s: its directory has been removed", s.Name)
		case err != nil:
			return errs.Wrap(err, "locate share", s.Name)
		default:
			e.doc.Shares = append(e.doc.Shares, s)
		}
	}
	return nil
}

func (e *exporter) accessKeys() error {
	all, err := e.View.AccessKeys()
	if err != nil || e.withholds("access keys", len(all)) {
		return err
	}
	for _, k := range all {
		e.doc.AccessKeys = append(e.doc.AccessKeys, AccessKey{k, shares.RawSecret(*e.Key, &k)})
	}
	return nil
}

func (e *exporter) objects() error {
	for _, kind := range kinds {
		all, err := e.View.Objects(kind)
		if err != nil {
			return err
		}
		if kind == state.SecretObject && e.withholds("secrets", len(all)) || kind == state.AlertObject && e.withholds("alerts", len(all)) ||
			kind == state.CertificateObject && e.withholds("HTTPS certificates and ACME settings", len(all)) ||
			kind == state.SignOnObject && e.withholds("settings of single sign-on", len(all)) {
			continue
		}
		for _, o := range all {
			if keep, err := e.object(&o); err != nil { // it is unusable here too, and must not prevent all backups
				e.omit("%s: %s", describe(o), errs.Line(err))
			} else if keep {
				o.Mod = 0
				e.doc.Objects = append(e.doc.Objects, o)
			}
		}
	}
	return nil
}

// object decrypts an object, and reports whether it belongs in the document.
func (e *exporter) object(o *state.Object) (keep bool, err error) {
	switch o.Kind {
	case state.SecretObject:
		o.Value, err = secret.Unseal(*e.Key, *o)
	case state.AlertObject:
		o.Value, err = alert.Unseal(*e.Key, *o)
	case state.CertificateObject:
		o.Value, err = certs.Unseal(*e.Key, *o)
	case state.SignOnObject:
		o.Value, err = signon.Unseal(*e.Key, *o)
	case state.PowerObject:
		return power.IsSettings(*o), nil
	case state.ServiceObject:
		s, err := servicestate.Decode(*o)
		return err == nil && !s.Removing && s.OneOff == "", err
	case state.ScheduleObject:
		var s schedulestate.Schedule
		if err = wire.Unmarshal(o.Value, &s); s.Job != nil && s.Last.Result == schedulestate.Running {
			e.scheduled[s.Last.Token] = true
		}
		if s.Alone {
			e.doc.Rules = max(e.doc.Rules, uint8(clusterversion.NestedSchedules.Since))
		}
	}
	return true, err
}

func describe(o state.Object) string {
	switch o.Kind {
	case state.SignOnObject:
		return "the configuration of single sign-on"
	case state.HostGrantObject:
		return "grant of " + o.Name
	case state.CertificateObject:
		return "certificate " + o.Name
	case state.QueueSettingsObject:
		return "the list of partitions, licences and reservations"
	case state.AlertObject:
		return "alert " + owned.Name(o)
	}
	if name := owned.Name(o); name != "" {
		return fmt.Sprintf("%v %s of UID %d", o.Kind, name, o.Owner)
	}
	return o.Kind.String() + " " + o.Name
}
