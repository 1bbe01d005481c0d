package app

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/compose"
)

// fakeImages resolves an image to a program with the image's volumes and variables.
type fakeImages struct{ Local }

func (fakeImages) Resolve(_ context.Context, req *api.PutServiceRequest) error {
	req.Program = map[string]*api.ServiceProgram{
		"db":    {Volumes: []string{"/var/lib/db/"}, Env: [][]byte{[]byte("MODE=fast")}},
		"php":   {Volumes: []string{"/run/php", "/srv/www"}},
		"plain": {},
	}[req.Spec.Image]
	return nil
}

// planText plans the application shop, and records it unless that is a dry run.
func planText(t *testing.T, node *dyingNode, text string, dryRun bool) *Plan {
	t.Helper()
	a, err := compose.Load(t.Context(), compose.Input{Dir: "/shop", Files: []string{"-"}, Text: []byte(text)})
	if err != nil {
		t.Fatal(err)
	}
	u := User{Daemon: &api.Client{Services: node, Secrets: noSecrets{}}}
	plan, err := u.Plan(t.Context(), a, fakeImages{}, Options{DryRun: dryRun})
	if node.left = len(a.Services); err == nil && !dryRun {
		err = plan.Record(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
	return plan
}

func TestInheritedMounts(t *testing.T) {
	const (
		data     = "type=volume,source=shop-data._var_lib_db,target=/var/lib/db"
		nested   = "type=volume,source=shop_vol,subpath=db,target=/var/lib/db"
		unshared = "shop-app does not share the volume "
	)
	for _, c := range []struct {
		name, services string
		mounts         []string
		remark         string
	}{
		{"a data container", "data: {image: db}, app: {image: db, volumes_from: [data]}", []string{data + ",nocopy"}, ""},
		{"read-only", "data: {image: db}, app: {image: db, volumes_from: ['data:ro']}", []string{data + ",readonly,nocopy"}, ""},
		{"through another service", "data: {image: db}, mid: {image: db, volumes_from: [data]}, app: {image: plain, volumes_from: [mid]}", []string{data + ",nocopy"}, ""},
		{"every kind", "data: {image: plain, tmpfs: /t, volumes: ['vol:/v:ro', '/srv:/b', /a]}, app: {image: plain, volumes_from: ['data:rw']}", []string{
			"type=volume,source=shop_vol,target=/v,readonly,nocopy", "type=bind,source=/srv,target=/b,create,nocopy", "type=volume,source=shop-data._a,target=/a,nocopy"}, ""},
		{"its own mount wins", "data: {image: db}, app: {image: db, volumes_from: [data], volumes: ['vol:/var/lib/db']}", []string{"type=volume,source=shop_vol,target=/var/lib/db"}, ""},
		{"the last source wins", "old: {image: db}, data: {image: db}, app: {image: db, volumes_from: [old, data]}", []string{data + ",nocopy"}, ""},
		{"a volume within a mount", "data: {image: db, volumes: ['vol:/var/lib']}, app: {image: plain, volumes_from: [data]}", []string{"type=volume,source=shop_vol,target=/var/lib,nocopy", nested + ",create,nocopy"}, ""},
		{"read-only within a mount", "data: {image: db, volumes: ['vol:/var/lib']}, app: {image: db, volumes_from: ['data:ro']}", []string{
			"type=volume,source=shop_vol,target=/var/lib,readonly,nocopy", nested + ",readonly,create,nocopy"}, ""},
		{"within a path", "data: {image: db, volumes: ['/srv:/var']}, app: {image: db, volumes_from: ['data:ro']}", []string{
			"type=bind,source=/srv,target=/var,readonly,create,nocopy", "type=bind,source=/srv/lib/db,target=/var/lib/db,readonly,create,nocopy"}, ""},
		{"a plain read-only mount", "data: {image: db, volumes: ['vol:/var/lib']}, app: {image: db, volumes: ['vol:/var/lib:ro']}, other: {image: plain, volumes: ['vol:/var/lib:ro']}", []string{
			"type=volume,source=shop_vol,target=/var/lib,readonly", nested + ",readonly,create,nocopy"}, ""},
		{"two heirs", "data: {image: plain, volumes: ['vol:/var/lib']}, db: {image: db, volumes_from: [data]}, app: {image: db, volumes_from: ['data:ro']}", []string{
			"type=volume,source=shop_vol,target=/var/lib,readonly,nocopy", nested + ",readonly,create,nocopy"}, ""},
		{"nobody keeps data there", "data: {image: plain, volumes: ['vol:/var/lib']}, app: {image: db, volumes: ['vol:/var/lib:ro']}", []string{"type=volume,source=shop_vol,target=/var/lib,readonly"}, ""},
		{"that mount is replaced", "data: {image: db, volumes: ['vol:/var/lib']}, app: {image: plain, volumes_from: [data], tmpfs: /var/lib}", []string{"type=tmpfs,target=/var/lib", nested + ",create,nocopy"}, ""},
		{"an ignored volume", "data: {image: php}, app: {image: plain, volumes_from: [data]}", []string{"type=volume,source=shop-data._srv_www,target=/srv/www,nocopy"}, unshared + "/run/php "},
	} {
		node := &dyingNode{services: map[string]*api.Service{}}
		text := "{volumes: {vol: }, services: {" + c.services + "}}"
		remarks := strings.Join(planText(t, node, text, false).Remarks, "\n")
		if got := node.services["shop-app"].Spec.Mounts; !slices.Equal(got, c.mounts) {
			t.Errorf("%s: %q, want %q", c.name, got, c.mounts)
		}
		if !strings.Contains(remarks, c.remark) || c.remark == "" && strings.Contains(remarks, unshared) {
			t.Errorf("%s: %s", c.name, remarks)
		}
		for _, s := range planText(t, node, text, true).Steps {
			if len(s.Change.Differences) > 0 {
				t.Errorf("%s: a dry run, which has no images, would change %s", c.name, s.Request.Name)
			}
		}
	}
}

func TestAnInheritedVolumeKeepsItsDataAndItsOwner(t *testing.T) {
	const volume = "shop-data._var_lib_db"
	node := &dyingNode{services: map[string]*api.Service{}}
	planText(t, node, "services: {data: {image: db}}", false)
	node.services["shop-data"].Volumes = []string{volume}

	// The daemon keeps a volume that is in use, even if a new mount contains it.
	planText(t, node, "services: {data: {image: db, volumes: ['/srv:/var']}, app: {image: db, volumes_from: [data]}}", false)
	heir := node.services["shop-app"]
	if !strings.Contains(strings.Join(heir.Spec.Mounts, " "), volume) {
		t.Errorf("mounts %q", heir.Spec.Mounts)
	}
	heir.Volumes = []string{volume}
	if own := List([]*api.Service{heir})[0].OwnVolumes(); !slices.Equal(own, []string{volume}) {
		t.Errorf("remove --volumes would delete %q", own)
	}
}
