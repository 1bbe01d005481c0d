package config

import (
	"path/filepath"
	"strings"

	"github.com/unum-os/unum/internal/store/disks"
)

// Disks are the settings for extra data disks, by mount point.
type Disks struct {
	Add, Retire []string
	ExtraOnly   bool // the data directory's disk holds no blocks
}

func blockDisksKey() key {
	return key{"block-disks", "WHICH", "disks that hold file contents: all, or extra to keep them off the data directory's disk", kindText,
		func(s *Settings) string {
			if s.Disks.ExtraOnly {
				return "extra"
			}
			return "all"
		},
		func(s *Settings, v string) error {
			var which string
			err := setOneOf(&which, v, "all", "extra")
			s.Disks.ExtraOnly = which == "extra"
			return err
		}}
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
