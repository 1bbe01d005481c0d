package compose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/template"
	"github.com/compose-spec/compose-go/v2/types"
	"github.com/sirupsen/logrus"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// maxName bounds an application's name, so that the names of its services and secrets can begin with it.
const maxName = 40

// reader is one call of Load.
type reader struct {
	in       Input
	main     string // the first file, as messages name it
	env      types.Mapping
	index    index
	findings []finding
	project  *types.Project
	app      App

	hasVariables bool // an env file has set some, so the user has not merely forgotten that file
}

// Load reads and translates an application.
func Load(ctx context.Context, in Input) (*App, error) {
	logrus.SetOutput(io.Discard) // compose-go's warnings have no lines; findings replace them
	r := &reader{in: in}
	files, err := r.readFiles()
	if err != nil {
		return nil, err
	}
	if err := r.parse(ctx, files); err != nil {
		r.parserError(err)
	} else {
		r.translate()
	}
	if r.app.Remarks, err = r.report(); err != nil {
		return nil, err
	}
	return &r.app, nil
}

func (r *reader) readFiles() (files []types.ConfigFile, _ error) {
	if err := r.readVariables(); err != nil {
		return nil, err
	}
	paths, err := r.findFiles()
	if err != nil {
		return nil, err
	}
	r.main, r.app.Source = r.shown(paths[0]), &api.AppSource{Dir: []byte(r.in.Dir), Files: toBytes(paths), EnvFiles: toBytes(r.in.EnvFiles), Profiles: r.in.Profiles}
	for _, path := range paths {
		text, err := r.indexFile(path, map[string]bool{})
		if err != nil {
			return nil, err
		}
		files = append(files, types.ConfigFile{Filename: path, Content: []byte(text)})
	}
	return files, nil
}

// indexFile returns a Compose file's text, and notes its lines and those of the files to which it refers.
func (r *reader) indexFile(path string, seen map[string]bool) (string, error) {
	seen[path] = true
	text, err := r.readText(path)
	if err != nil {
		return "", err
	}
	own := index{visits: r.index.visits}
	if err := own.add(r.shown(path), text); err != nil {
		return "", syntaxError(r.shown(path), text, err)
	}
	r.index.visits = own.visits
	for _, e := range own.entries {
		if e.value == "" || e.path != "include" && e.path != "include.path" && !strings.HasSuffix(e.path, ".extends.file") {
			continue
		}
		if r.in.ReadFile != nil {
			return "", errs.E(errs.NotSupported, "", "", "%v", finding{place: e.place, path: e.path, text: errOtherFile.Error()})
		}
		other, _ := template.Substitute(e.value, r.env.Resolve) // the parser reports errors in it, and a missing file
		if !filepath.IsAbs(other) {
			other = r.abs(filepath.Join(filepath.Dir(path), other))
		}
		if !seen[other] {
			if _, err := r.indexFile(other, seen); err != nil && !missing(err) {
				return "", err
			}
		}
	}
	r.index.entries = append(r.index.entries, own.entries...)
	return text, nil
}

var errOtherFile = errors.New("only the command unum apply can read further Compose files")

// noFiles keeps the parser from opening the files of extends, however their keys are spelled.
type noFiles struct{}

func (noFiles) Accept(string) bool                           { return true }
func (noFiles) Load(context.Context, string) (string, error) { return "", errOtherFile }
func (noFiles) Dir(string) string                            { return "" }

// parse merges and validates the files, and judges their keys.
func (r *reader) parse(ctx context.Context, files []types.ConfigFile) (err error) {
	defer func() { // compose-go asserts some types before it validates them
		if p := recover(); p != nil {
			err = fmt.Errorf("a value has the wrong type: %v", p)
		}
	}()
	chosen := cmp.Or(r.in.Name, r.env["COMPOSE_PROJECT_NAME"])
	_, named := r.index.find("name", "")
	r.app.NamedByDir = chosen == "" && !named
	var options *loader.Options
	details := types.ConfigDetails{WorkingDir: r.in.Dir, ConfigFiles: files, Environment: r.env}
	model, err := loader.LoadModelWithContext(ctx, details, func(o *loader.Options) {
		o.SetProjectName(cmp.Or(chosen, loader.NormalizeProjectName(filepath.Base(r.in.Dir))), chosen != "")
		o.ResolvePaths, o.SkipResolveEnvironment, o.SkipResolveLabels = false, true, true
		if o.Profiles = r.in.Profiles; len(o.Profiles) == 0 {
			o.Profiles = strings.Fields(strings.ReplaceAll(r.env["COMPOSE_PROFILES"], ",", " "))
		}
		if r.in.ReadFile != nil {
			o.SkipInclude, o.ResourceLoaders = true, []loader.ResourceLoader{noFiles{}}
		}
		o.Interpolate.Substitute, options = r.substitute, o
	})
	if err != nil {
		return err
	}
	r.at().judge(fileKeys(), model)
	r.project, err = loader.ModelToProject(model, options, details)
	return err
}

// translate fills r.app from the parsed project.
func (r *reader) translate() {
	p := r.project
	if r.app.Name = p.Name; len(p.Name) > maxName {
		r.at("name").refuse("the application's name %q exceeds %d characters; choose another with --name", p.Name, maxName)
	}
	for name := range sorted(p.DisabledServices) {
		r.app.Inactive = append(r.app.Inactive, ServiceName(p.Name, name))
		r.forget(name)
	}
	for _, v := range sorted(p.Volumes) {
		if !v.External {
			r.app.Source.Volumes = append(r.app.Source.Volumes, v.Name)
		}
	}
	for _, profile := range r.in.Profiles {
		if profile != "*" && !slices.Contains(p.AllServices().GetProfiles(), profile) {
			r.at().refuse("no service has the profile %q", profile)
		}
	}
	if len(p.Services) == 0 {
		r.at("services").refuse("there is no service, or none without a profile")
	}
	r.resolveContainerModes()
	seen := map[string]bool{}
	var add func(name string)
	add = func(name string) {
		if config, active := p.Services[name]; active && !seen[name] {
			seen[name] = true
			for dependency := range sorted(config.DependsOn) {
				add(dependency)
			}
			r.addService(config)
		}
	}
	for name := range sorted(p.Services) {
		add(name)
	}
}

// forget drops the findings about a service of another profile, unless they may concern an active one.
func (r *reader) forget(inactive string) {
	_, extended := r.index.last(func(e entry) bool { return e.value == inactive && strings.Contains(e.path, ".extends") })
	if extended || slices.ContainsFunc(r.project.ServiceNames(), func(name string) bool { return within(name, inactive) || within(inactive, name) }) {
		return
	}
	r.findings = slices.DeleteFunc(r.findings, func(f finding) bool { return within(f.path, "services."+inactive) })
}
