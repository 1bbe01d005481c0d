package criu

import (
	"os"
	"slices"
	"strings"
)

// fixRemedy is the remedy where Install works.
const fixRemedy = "sudo unum doctor --fix"

// Remedy says how to get CRIU on this machine, and whether Install does it.
func Remedy() (remedy string, installs bool) {
	release, _ := os.ReadFile("/etc/os-release")
	remedy = remedyFor(string(release))
	return remedy, remedy == fixRemedy
}

// remedyFor goes by the text of os-release(5).
func remedyFor(release string) string {
	var ids []string
	for line := range strings.Lines(release) {
		if key, value, _ := strings.Cut(line, "="); key == "ID" || key == "ID_LIKE" {
			ids = append(ids, strings.Fields(strings.Trim(value, "\"'\n"))...)
		}
	}
	switch {
	case slices.Contains(ids, "ubuntu"): // its own archive has none, or an old one
		return "sudo add-apt-repository ppa:criu/ppa && sudo apt-get install criu"
	case slices.Contains(ids, "debian"):
		return fixRemedy
	case slices.Contains(ids, "fedora"), slices.Contains(ids, "rhel"):
		return "sudo dnf install criu; if that is older than " + least + ", build it from its source"
	}
	return "install CRIU " + least + " or newer from your distribution, or build it from its source"
}
