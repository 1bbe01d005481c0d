package servicecmd

import (
	"cmp"
	"slices"
	"time"

	"github.com/spf13/pflag"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/control/api"
)

// containerOption is both a flag and a key of a TOML file. Rarer settings need a Compose file.
type containerOption struct {
	flag, key, help string
	field           any // a pointer into the specification
}

// healthTest is api.HealthCommand.Test, given as a command line or "none".
type healthTest []string

func (t *healthTest) set(line string) {
	switch line {
	case "":
		*t = nil
	case "none":
		*t = healthTest{"NONE"}
	default:
		*t = healthTest{"CMD-SHELL", line}
	}
}

// containerOptions lists the options with their fields in spec, which it allocates.
func containerOptions(spec *api.ServiceSpec) []containerOption {
	c := cmp.Or(spec.Container, new(api.ContainerOptions))
	spec.Container, c.Health = c, cmp.Or(c.Health, new(api.HealthCommand))
	return []containerOption{
		{"confine", "", "hide /unum from the container, as in a Compose file", &c.Confined},
		{"hostname", "", "the container's host `NAME` (default: the service's name)", &c.Hostname},
		{"container-user", "", "run as `USER[:GROUP]` of the image", &c.User},
		{"cap-add", "", "give the container a `CAPABILITY`; repeatable", &c.CapAdd},
		{"cap-drop", "", "take a `CAPABILITY`, or ALL, from the container; repeatable", &c.CapDrop},
		{"privileged", "", "give the container all capabilities and devices (root)", &c.Privileged},
		{"device", "devices", "give the container a device, as `SOURCE[:TARGET]`; repeatable (root)", &c.Devices},
		{"read-only", "", "make the container's root read-only", &c.ReadOnly},
		{"init", "", "run an init as the container's process 1, which forwards signals and reaps orphans", &c.Init},
		{"stop-signal", "", "stop the container with this `SIGNAL` (default: the image's, or TERM)", &c.StopSignal},
		{"health-cmd", "", "check health by a shell `COMMAND` in the container; none disables the image's check", (*healthTest)(&c.Health.Test)},
		{"health-interval", "", "pause between two runs of the health command (default: the image's, or 30s)", &c.Health.Interval},
	}
}

func addContainerFlags(f *pflag.FlagSet) {
	for _, o := range containerOptions(new(api.ServiceSpec)) {
		switch o.field.(type) {
		case *bool:
			f.Bool(o.flag, false, o.help)
		case *[]string:
			f.StringSlice(o.flag, nil, o.help)
		case **durationpb.Duration:
			f.Var(new(units.Duration), o.flag, o.help)
		default:
			f.String(o.flag, "", o.help)
		}
	}
}

// applyContainerFlags changes spec by the flags that were given.
func applyContainerFlags(f *pflag.FlagSet, spec *api.ServiceSpec) {
	unchanged := func(o containerOption) bool { return !f.Changed(o.flag) }
	if len(slices.DeleteFunc(containerOptions(new(api.ServiceSpec)), unchanged)) == 0 {
		return
	}
	for _, o := range slices.DeleteFunc(containerOptions(spec), unchanged) {
		switch given := f.Lookup(o.flag).Value; field := o.field.(type) {
		case *bool:
			*field = given.String() == "true"
		case *string:
			*field = given.String()
		case *[]string:
			*field = given.(pflag.SliceValue).GetSlice()
		case *healthTest:
			field.set(given.String())
		case **durationpb.Duration:
			*field = durationpb.New(time.Duration(*given.(*units.Duration)))
		}
	}
}

// withContainerKeys adds the options to the keys of a service's table.
func withContainerKeys(spec *api.ServiceSpec, keys map[string]func(value)) map[string]func(value) {
	for i, o := range containerOptions(new(api.ServiceSpec)) {
		keys[cmp.Or(o.key, o.flag)] = func(v value) {
			switch field := containerOptions(spec)[i].field.(type) {
			case *bool:
				*field = v.flag()
			case *string:
				*field = v.word()
			case *[]string:
				*field = v.words(`["A", "B"]`)
			case *healthTest:
				field.set(v.text())
			case **durationpb.Duration:
				*field = v.duration()
			}
		}
	}
	return keys
}
