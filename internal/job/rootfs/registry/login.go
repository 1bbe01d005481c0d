package registry

import (
	"context"
	"errors"
	"io/fs"
	"net/http"
	"os"

	"github.com/docker/cli/cli/config"
	"github.com/docker/cli/cli/config/types"
	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/remote/transport"

	"github.com/unum-os/unum/internal/base/errs"
)

// parseHost also returns the registry's key in Docker's configuration.
func parseHost(host string, o Options) (r name.Registry, key string, err error) {
	options := []name.Option{name.StrictValidation}
	if newGuard(host, o).plain {
		options = append(options, name.Insecure)
	}
	if r, err = name.NewRegistry(host, options...); err != nil {
		return r, "", errs.E(errs.Invalid, "", "", "invalid registry: want HOST or HOST:PORT")
	}
	if key = r.Name(); key == name.DefaultRegistry {
		key = authn.DefaultAuthKey
	}
	return r, key, nil
}

// Login checks credentials with a registry, and stores them where Docker would.
func Login(ctx context.Context, host, user, password string, o Options) error {
	r, key, err := parseHost(host, o)
	if err != nil {
		return err
	}
	err = explain(authenticate(ctx, r, &authn.Basic{Username: user, Password: password}, o), host)
	if errs.Has(err, errs.Permission) {
		return errs.E(errs.Permission, "log in to", host, "wrong user name or password")
	} else if err != nil {
		return errs.Wrap(err, "log in to", host)
	}
	file, err := config.Load(os.Getenv(config.EnvOverrideConfigDir))
	if err != nil {
		return err
	}
	if err := os.Chmod(file.Filename, 0o600); err != nil && !errors.Is(err, fs.ErrNotExist) { // saving keeps the mode
		return err
	}
	return file.GetCredentialsStore(key).Store(types.AuthConfig{ServerAddress: key, Username: user, Password: password})
}

func authenticate(ctx context.Context, r name.Registry, auth authn.Authenticator, o Options) error {
	t, err := transport.NewWithContext(ctx, r, auth, newGuard(r.Name(), o), nil)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.Scheme()+"://"+r.Name()+"/v2/", nil)
	if err != nil {
		return err
	}
	resp, err := (&http.Client{Transport: t}).Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return transport.CheckError(resp, http.StatusOK)
}

// Logout removes the stored credentials for a registry.
func Logout(host string) error {
	_, key, err := parseHost(host, Options{})
	if err != nil {
		return err
	}
	file, err := config.Load(os.Getenv(config.EnvOverrideConfigDir))
	if err != nil {
		return err
	}
	if _, known := file.AuthConfigs[key]; !known && file.CredentialHelpers[key] == "" {
		return errs.E(errs.NotFound, "", "", "%s has no credentials for %s", file.Filename, key)
	}
	return file.GetCredentialsStore(key).Erase(key)
}
