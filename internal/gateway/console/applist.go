package console

import (
	"cmp"
	"fmt"
	"maps"
	"path"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
	"github.com/unum-os/unum/internal/service/app"
)

type application struct {
	app.JSON
	UID        uint32 `json:"uid"`
	Mine       bool   `json:"mine"`
	Managed    bool   `json:"managed"`
	Attachable bool   `json:"attachable"`
}

func (r *request) application(a *app.App) application {
	j := a.JSON()
	for key, s := range j.Services {
		s.Env = nil // no page shows it
		j.Services[key] = s
	}
	return application{j, a.UID, a.UID == r.cred.UID, r.manages(a.UID), r.attaches(a.UID)}
}

func listApps(r *request) (any, error) {
	resp, err := r.client.Services.List(r.ctx, &api.ListServicesRequest{})
	list := []application{}
	for _, a := range app.List(resp.GetServices()) {
		list = append(list, r.application(a))
	}
	return list, err
}

type appDetails struct {
	application
	Mounts     []appMount `json:"mounts"`
	OwnVolumes []string   `json:"own_volumes,omitempty"` // those that the viewer can delete with the application
}

// appMount is a volume or a path that a service mounts.
type appMount struct {
	Service  string `json:"service"` // its key in the Compose file
	Source   string `json:"source"`
	Target   string `json:"target,omitempty"` // unknown for a volume that only the image declares
	ReadOnly bool   `json:"read_only"`
	Folder   string `json:"folder,omitempty"` // of the viewer's volume, for the Files page
}

// getApp describes the application whose owner has the UID in the parameter "owner", or else is the viewer. Unlike
// FindOwned, it works without a majority.
func getApp(r *request) (any, error) {
	resp, err := r.client.Services.List(r.ctx, &api.ListServicesRequest{})
	if err != nil {
		return nil, err
	}
	apps, owner := app.List(resp.Services), cmp.Or(r.query.Get("owner"), fmt.Sprint(r.cred.UID))
	i := slices.IndexFunc(apps, func(a *app.App) bool { return a.Name == r.name() && fmt.Sprint(a.UID) == owner })
	if i < 0 {
		return nil, errs.E(errs.NotFound, "", "", "there is no application %.100q", r.name())
	}
	d, store := appDetails{application: r.application(apps[i]), Mounts: []appMount{}}, ""
	if d.Mine {
		d.OwnVolumes = apps[i].OwnVolumes()
		if who, err := r.server.cfg.Users.Who(r.ctx, r.cred); err == nil { // otherwise only the links are missing
			store = fmt.Sprint("/", mounts.StoresName, "/", who.UID)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(d.Services)) {
		s := d.Services[key]
		list, err := mounts.ParseAll(s.Mounts)
		if err != nil {
			return nil, errs.Wrap(err, "read the mounts of service", key)
		}
		list = mounts.ForService(s.Name, list, nil, nil) // names the anonymous volumes
		d.Mounts = append(d.Mounts, appMounts(key, list, s.Volumes, store)...)
	}
	return d, nil
}

// appMounts lists the lasting mounts of a service, and then those of its volumes that no mount names. store is the
// folder of the volumes, or empty.
func appMounts(service string, list []jobstate.Mount, volumes []string, store string) (rows []appMount) {
	for _, name := range volumes {
		if !slices.Contains(mounts.Volumes(list), name) {
			list = append(list, jobstate.Mount{Kind: jobstate.VolumeMount, Source: name})
		}
	}
	for _, m := range list {
		row := appMount{Service: service, Source: path.Join(m.Source, m.Subpath), Target: m.Target, ReadOnly: m.ReadOnly}
		if folder, err := parsePath(store + "/" + m.Source); err == nil && store != "" && m.Kind == jobstate.VolumeMount {
			row.Folder = folder.encoded()
		}
		if m.Kind != jobstate.TmpfsMount {
			rows = append(rows, row)
		}
	}
	return rows
}
