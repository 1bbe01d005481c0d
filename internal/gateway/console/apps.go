package console

import (
	"path"
	"regexp"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/app"
)

// appsDir holds the files of the applications that were written in the console. It lies among the user's volumes,
// where no volume can have this name.
const appsDir = ".apps"

// appSource says where an application's files are, and how to apply them.
type appSource struct {
	files [2]filePath // the first Compose file, and the last file of variables
	args  []string
	fresh bool // it is not deployed, so its directory may be missing
}

// appSource finds the user's own application of the request's name, or the place for a new one.
func (r *request) appSource() (appSource, error) {
	if !regexp.MustCompile(`^[a-z0-9][a-z0-9_-]*$`).MatchString(r.name()) {
		return appSource{}, errs.E(errs.Invalid, "", "", "invalid application name %.100q: want lower-case letters, digits, - and _", r.name())
	}
	resp, err := r.client.Services.List(r.ctx, &api.ListServicesRequest{})
	if err != nil {
		return appSource{}, err
	} else if resp.Stale {
		return appSource{}, errs.E(errs.NoQuorum, "", "", "too few storage nodes answer")
	}
	for _, a := range app.List(resp.Services) {
		if a.Name == r.name() && a.UID == r.cred.UID {
			return sourceOf(r.server.cfg.Mount, a.Source)
		}
	}
	store, err := r.client.Images.VolumeStore(r.ctx, &api.VolumeStoreRequest{})
	if err != nil {
		return appSource{}, err
	}
	dir := path.Join(store.Directory, appsDir, r.name())
	s, err := sourceOf(r.server.cfg.Mount, &api.AppSource{Dir: []byte(dir), Files: [][]byte{[]byte(dir + "/compose.yaml")}})
	s.fresh = true
	return s, err
}

// sourceOf repeats an earlier apply. A path outside the mount may mean another file on this node.
func sourceOf(mount string, p *api.AppSource) (s appSource, err error) {
	shared := func(file string) filePath {
		below, ok := belowMount(mount, file)
		if !ok || len(below) == 0 {
			err = errs.E(errs.NotSupported, "", "", "the application was applied from %q, but the console edits only files in %s", file, mount).
				WithRemedy("unum apply")
		}
		return below
	}
	dir, files := string(p.GetDir()), p.GetFiles()
	if len(files) == 0 || path.Dir(string(files[0])) != dir { // relative paths would change their meaning
		return s, errs.E(errs.NotSupported, "", "", "the application was not applied from a file in its directory").WithRemedy("unum apply")
	}
	s.files = [2]filePath{shared(string(files[0])), shared(dir + "/.env")}
	for _, profile := range p.Profiles {
		s.args = append(s.args, "--profile="+profile)
	}
	for _, file := range p.EnvFiles {
		s.files[1], s.args = shared(string(file)), append(s.args, "--env-file="+string(file))
	}
	for _, file := range files {
		s.args = append(s.args, mount+shared(string(file)).String())
	}
	return s, err
}

func applyApp(r *request) (any, error) {
	source, err := r.appSource()
	if err != nil {
		return nil, err
	}
	r.relayCommand("", r.applyArgs(source)...)
	return nil, nil
}

func (r *request) applyArgs(source appSource) []string {
	args := []string{"apply", "--name=" + r.name()}
	for _, flag := range []string{"remove-orphans", "allow-unset", "pull"} {
		if r.query.Get(flag) == "true" {
			args = append(args, "--"+flag)
		}
	}
	return append(args, source.args...)
}
