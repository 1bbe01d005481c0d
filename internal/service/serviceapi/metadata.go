package serviceapi

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/servicestate"
)

const (
	// maxMetadata bounds the encoded labels and exposed ports that a user gives to a service, in bytes.
	maxMetadata = 32 << 10
	// maxImageLabels bounds the bytes of the labels that a version keeps of its image.
	maxImageLabels = 4 << 10
	// maxImageExposed bounds the number of the image's exposed ports that a version keeps.
	maxImageExposed = 64
)

// setMetadata gives v what the Docker Engine API shows.
func setMetadata(v *servicestate.Version, req *api.PutServiceRequest) (err error) {
	if len(v.Spec.Container.EngineSockets) > 0 && v.App.Name == "" {
		return invalid("only a service of an application can have Docker's socket")
	}
	if p := req.Spec.Metadata; p != nil {
		v.Spec.Metadata, err = metadataFromAPI(p, req.Program)
	}
	return err
}

func metadataFromAPI(p *api.ContainerMetadata, program *api.ServiceProgram) (*servicestate.Metadata, error) {
	m := &servicestate.Metadata{Name: p.Name, Labels: p.Labels, Exposed: slices.Compact(slices.Sorted(slices.Values(p.Exposed)))}
	if m.Name != "" && (len(m.Name) > maxAppName || !appName().MatchString(m.Name)) {
		return nil, invalid("invalid container name %.100q: want up to %d letters, digits, underscores, dots and hyphens", m.Name, maxAppName)
	}
	if size := len(wire.MustMarshal(m)); size > maxMetadata {
		return nil, errs.E(errs.TooLarge, "", "", "the labels and exposed ports take %d bytes; the limit is %d", size, maxMetadata)
	}
	exposed := program.GetExposed()
	m.ImageLabels, m.ImageExposed = shortestLabels(program.GetLabels()), exposed[:min(len(exposed), maxImageExposed)]
	return m, nil
}

// shortestLabels returns as many labels as fit into maxImageLabels. Some images carry whole documents in theirs.
func shortestLabels(all map[string]string) map[string]string {
	size := func(key string) int { return len(key) + len(all[key]) }
	kept, room := map[string]string{}, maxImageLabels
	for _, key := range slices.SortedFunc(maps.Keys(all), func(a, b string) int { return cmp.Or(size(a)-size(b), cmp.Compare(a, b)) }) {
		if room -= size(key); room >= 0 {
			kept[key] = all[key]
		}
	}
	return kept
}

func metadataToAPI(m *servicestate.Metadata) *api.ContainerMetadata {
	if m == nil {
		return nil
	}
	return &api.ContainerMetadata{Name: m.Name, Labels: m.Labels, Exposed: m.Exposed}
}

// adoptMetadata gives the metadata of v to a current version that release 0.4 has recorded without any. Otherwise the
// first apply after an upgrade would restart services whose files have not changed. It returns the differences.
func adoptMetadata(s *servicestate.Service, v *servicestate.Version) []string {
	if s.Current.Number == 0 || s.Current.Spec.Metadata != nil || v.Spec.Metadata == nil {
		return nil
	}
	s.Current.Spec.Metadata = v.Spec.Metadata
	return []string{"labels and exposed ports: recorded, which needs no restart"}
}

// metadataDifferences describes how the user's metadata differs. It shows no label's value, which may be a password's hash.
func metadataDifferences(was, now *servicestate.Metadata) (lines []string) {
	was, now = cmp.Or(was, &servicestate.Metadata{}), cmp.Or(now, &servicestate.Metadata{})
	if was.Name != now.Name {
		lines = append(lines, fmt.Sprintf("container name: %q -> %q", was.Name, now.Name))
	}
	if !slices.Equal(was.Exposed, now.Exposed) {
		lines = append(lines, fmt.Sprintf("exposed ports: %q -> %q", was.Exposed, now.Exposed))
	}
	for _, key := range slices.Sorted(maps.Keys(now.Labels)) {
		if old, had := was.Labels[key]; !had {
			lines = append(lines, fmt.Sprintf("container label: set %q", key))
		} else if old != now.Labels[key] {
			lines = append(lines, fmt.Sprintf("container label: change %q", key))
		}
	}
	for _, key := range slices.Sorted(maps.Keys(was.Labels)) {
		if _, has := now.Labels[key]; !has {
			lines = append(lines, fmt.Sprintf("container label: unset %q", key))
		}
	}
	return lines
}
