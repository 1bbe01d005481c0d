package config

import (
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/store/disks"
)

// Disks are the settings for extra data disks, by mount point.
type Disks struct {
	Add, Retire []string
}

func disksKey(name, help string, field func(*Settings) *[]string) key {
	return key{name, "DIR,...", help, kindList,
		func(s *Settings) string { return strings.Join(*field(s), ",") },
		func(s *Settings, v string) error {
			var paths []string
			for p := range strings.SplitSeq(v, ",") {
				if p = strings.TrimSpace(p); p != "" {
					paths = append(paths, filepath.Clean(p))
				}
			}
			*field(s) = paths
			return disks.CheckPaths(paths)
		}}
}
