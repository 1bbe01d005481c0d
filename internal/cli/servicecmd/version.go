package servicecmd

import (
	"context"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/api"
)

// applicationsAPI is the minor version of the control API that added applications, mounts and virtual hardware.
const applicationsAPI = 31

// lastEarlierField is the highest field number of a ServiceSpec before that version.
const lastEarlierField = 17

// RequireSpec is RequireAPI for the settings that a specification uses.
func RequireSpec(ctx context.Context, c *api.Client, spec *api.ServiceSpec) error {
	for field := range spec.ProtoReflect().Range {
		if field.Number() > lastEarlierField {
			return RequireAPI(ctx, c, "the setting "+string(field.Name()))
		}
	}
	if slices.ContainsFunc(spec.Ports, func(p *api.ServicePort) bool { return p.Udp || p.Address != "" }) {
		return RequireAPI(ctx, c, "a port's protocol and address")
	}
	return nil
}

// RequireAPI refuses a daemon of release 0.3 or earlier, which would silently ignore the fields for a feature. Such
// a daemon keeps running when the package is upgraded.
func RequireAPI(ctx context.Context, c *api.Client, feature string) error {
	v, err := c.Node.Version(ctx, &api.VersionRequest{})
	if err == nil && v.Minor < applicationsAPI {
		return errs.E(errs.NotSupported, "", "", "the running daemon is of an earlier release, and would ignore %s", feature).
			WithRemedy("restart the daemon with this version of unum")
	}
	return err
}
