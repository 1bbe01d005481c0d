package compose

import (
	"cmp"
	"path"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/mounts"
)

func (s *service) mounts() {
	for _, v := range s.Volumes {
		k, m := s.at("volumes").item(v.Target), jobstate.Mount{Kind: jobstate.MountKind(v.Type), Source: v.Source, Target: v.Target, ReadOnly: v.ReadOnly}
		switch v.Type {
		case types.VolumeTypeBind:
			m.Create = v.Bind != nil && bool(v.Bind.CreateHostPath)
		case types.VolumeTypeVolume:
			s.volume(&m, cmp.Or(v.Volume, &types.ServiceVolumeVolume{}))
		case types.VolumeTypeTmpfs:
			if v.Tmpfs != nil {
				m.Size, m.Mode = int64(v.Tmpfs.Size), v.Tmpfs.Mode
			}
		default:
			k.refuse("mounts of type %s are not supported", v.Type)
			continue
		}
		s.mount(k, m)
	}
	for _, text := range s.Tmpfs {
		target, options, _ := strings.Cut(text, ":")
		s.tmpfs(s.at("tmpfs").item(target), target, options)
	}
}

func (s *service) mount(k key, m jobstate.Mount) {
	if m.Kind == jobstate.BindMount {
		switch m.Source = s.r.expandHome(m.Source); {
		case isEngineSocket(m):
			s.engineSocket(k, m.Target)
			return
		case m.Source == "", m.Source[0] == '~', strings.Contains(m.Source, `\`), strings.Index(m.Source, ":/") == 1:
			k.refuse("cannot resolve the path %q; want a Linux path", m.Source)
		case !path.IsAbs(m.Source):
			m.Source = "./" + path.Clean(m.Source)
		}
		remarkOnDockerFiles(k, m.Source)
	}
	_, err := mounts.Parse(m.String())
	k.check(err)
	s.spec.Mounts = append(s.spec.Mounts, m.String())
}

// volume resolves the source of a mount, unless it is anonymous.
func (s *service) volume(m *jobstate.Mount, own *types.ServiceVolumeVolume) {
	v, k := s.r.project.Volumes[m.Source], s.r.at("volumes", m.Source, "driver_opts")
	switch o := strings.Split(v.DriverOpts["o"], ","); {
	case len(v.DriverOpts) == 0:
		m.Source, m.Subpath, m.NoCopy = v.Name, own.Subpath, own.NoCopy
	case slices.Contains(o, "bind") && v.DriverOpts["device"] != "":
		m.Kind, m.Source, m.ReadOnly = jobstate.BindMount, path.Join(v.DriverOpts["device"], own.Subpath), m.ReadOnly || slices.Contains(o, "ro")
		k.remark("the volume is a plain mount of %s", m.Source)
	default:
		k.refuse("only o: bind with a device is supported; mount the file system on the node, and name its path")
	}
	if a := &s.r.app; bool(v.External) && !slices.Contains(a.External, v.Name) {
		a.External = append(a.External, v.Name)
	}
}

// tmpfs adds a mount with the options of mount(8).
func (s *service) tmpfs(k key, target, options string) {
	text := jobstate.Mount{Kind: jobstate.TmpfsMount, Target: target}.String()
	for option := range strings.SplitSeq(options, ",") {
		var size types.UnitBytes
		if value, ok := strings.CutPrefix(option, "size="); ok {
			k.check(size.DecodeMapstructure(value))
			text += ",size=" + units.Size(size).String()
		} else if !slices.Contains([]string{"", "rw", "noexec", "nosuid", "nodev", "relatime"}, option) { // the defaults
			text += "," + option
		}
	}
	m, err := mounts.Parse(text)
	if k.check(err); err == nil {
		s.mount(k, m)
	}
}
