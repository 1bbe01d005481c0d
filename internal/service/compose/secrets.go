package compose

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/control/api"
)

// files provides the service's secrets and configs.
func (s *service) files() {
	for _, use := range s.Secrets {
		s.file("secrets", "/run/secrets", types.FileReferenceConfig(use), types.FileObjectConfig(s.r.project.Secrets[use.Source]))
	}
	for _, use := range s.Configs {
		s.file("configs", "/", types.FileReferenceConfig(use), types.FileObjectConfig(s.r.project.Configs[use.Source]))
	}
}

// file makes a secret or a config into a secret of the cluster. A config that is just a file is mounted instead, so
// that it keeps its mode and may have any size.
func (s *service) file(section, dir string, use types.FileReferenceConfig, object types.FileObjectConfig) {
	k, f := s.at(section).item(use.Source), &api.SecretFile{Secret: object.Name, Target: cmp.Or(use.Target, use.Source)}
	if !path.IsAbs(f.Target) {
		f.Target = path.Join(dir, f.Target)
	}
	if section == "configs" && object.File != "" && use.UID == "" && use.GID == "" && use.Mode == nil {
		s.mount(k, jobstate.Mount{Kind: jobstate.BindMount, Source: object.File, Target: f.Target, ReadOnly: true})
		return
	}
	id := func(text string) uint32 {
		n, err := strconv.ParseUint(cmp.Or(text, "0"), 10, 32)
		if err != nil {
			k.refuse("invalid uid or gid %q: want a number", text)
		}
		return uint32(n)
	}
	if f.Uid, f.Gid = id(use.UID), id(use.GID); use.Mode != nil {
		if f.Mode = uint32(*use.Mode); f.Mode == 0 {
			k.refuse("the mode 0 is not supported")
		}
	}
	if !object.External {
		f.Secret = s.r.addSecret(section, use.Source, object)
	}
	s.spec.Secrets = append(s.spec.Secrets, f.Secret)
	s.option(k, &api.ContainerOptions{SecretFiles: []*api.SecretFile{f}})
}

// addSecret reads the value of a secret or a config once, and returns its name.
func (r *reader) addSecret(section, key string, object types.FileObjectConfig) string {
	k := r.at(section, key)
	secret := Secret{Where: k.String(), Name: fmt.Sprintf("%s.%s.%s", r.app.Name, section, key), Value: []byte(object.Content)}
	if slices.ContainsFunc(r.app.Secrets, func(s Secret) bool { return s.Name == secret.Name }) {
		return secret.Name
	}
	if object.File != "" {
		var err error
		secret.Value, err = r.read(object.File)
		k.at("file").check(err)
	} else if _, set := r.env[object.Environment]; object.Environment != "" && object.Content == "" && !set {
		k.at("environment").refuse("the variable %s is not set", object.Environment)
	}
	r.app.Secrets = append(r.app.Secrets, secret)
	return secret.Name
}
