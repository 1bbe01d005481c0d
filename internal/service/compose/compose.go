// Package compose translates Compose files into requests for services. It contacts neither the daemon nor a registry.
//
// Invariants:
//   - No key is ignored. Each is honoured, refused, or named in a remark, and keys.go says which.
//   - Variables come only from Input.Env and the files. With Input.ReadFile, no file is opened in any other way.
//
// Failures: Load reports all refusals at once, each with its file and line. It bounds the size of each file, but not
// what variables and port ranges expand to, so a server should translate untrusted files in a process of their own.
package compose

import (
	"github.com/unum-os/unum/internal/control/api"
)

// Input names an application's files, and holds everything else that decides their meaning.
type Input struct {
	Dir      string   // absolute; relative paths start here
	Files    []string // each overrides those before it; none: COMPOSE_FILE, or the usual names in Dir
	Text     []byte   // the content of the file "-"
	EnvFiles []string // none: .env in Dir, if it exists
	Name     string   // overrides the name that the files or Dir give
	Profiles []string

	Drafts map[string]string // unsaved texts that replace files, by absolute path

	Env        map[string]string // it overrides EnvFiles, and HOME expands ~
	AllowUnset bool              // an undefined variable is empty, with a remark

	// ReadFile reads a file with the user's rights. If it is nil, the process has those rights. Otherwise include and
	// extends.file are refused, because the parser would open those files itself.
	ReadFile func(path string) ([]byte, error)
}

// App is a translated application.
type App struct {
	Name       string
	NamedByDir bool // nobody chose the name
	Source     *api.AppSource
	Services   []Service // each follows its dependencies
	Inactive   []string  // the services of other profiles, by their names in the cluster
	External   []string  // volumes that must exist
	Secrets    []Secret
	Remarks    []string
}

// Service is one service of an App. The sources of its mounts may be relative to the App's directory.
type Service struct {
	Where   string // FILE:LINE: KEY
	Request *api.PutServiceRequest
	ImageSource
	VolumesFrom []VolumeSource
	Unset       []string // variables that environment lists, but that have no value
}

// Secret is a value that must be stored before the services that use it.
type Secret struct {
	Where string
	Name  string // it begins with the App's name and a dot
	Value []byte
}
