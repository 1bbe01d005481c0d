package queuestate

import (
	"cmp"
	"slices"
	"strings"
)

// IsGPUType reports whether a resource's name has the form gpu:TYPE. All GPUs of a node have the same type, so a node or a
// job that has such a resource has as many units of GPU, which are the ones that get numbers.
func IsGPUType(name string) bool { return strings.HasPrefix(name, GPU+":") }

// WithGPUs returns sorted resources in which GPU counts at least those of a type.
func WithGPUs(resources []Resource) []Resource {
	typed := slices.IndexFunc(resources, func(r Resource) bool { return IsGPUType(r.Name) })
	if typed < 0 {
		return resources
	}
	count, out := resources[typed].Count, slices.Clone(resources)
	i, found := slices.BinarySearchFunc(out, GPU, func(r Resource, name string) int { return cmp.Compare(r.Name, name) })
	if !found {
		out = slices.Insert(out, i, Resource{Name: GPU})
	}
	out[i].Count = max(out[i].Count, count)
	return out
}
