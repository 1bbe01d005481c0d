package app

import "github.com/unum-os/unum/internal/control/view"

// JSON is an application as unum app list --json prints it.
type JSON struct {
	Name     string                      `json:"name"`
	Owner    string                      `json:"owner"`
	State    string                      `json:"state"`
	Dir      string                      `json:"dir,omitempty"`
	Files    []string                    `json:"files,omitempty"`
	Profiles []string                    `json:"profiles,omitempty"`
	Volumes  []string                    `json:"volumes,omitempty"`
	Missing  []string                    `json:"missing,omitempty"`
	Services map[string]view.ServiceJSON `json:"services"` // by their keys in the Compose file
}

// JSON describes the application.
func (a *App) JSON() JSON {
	j := JSON{Name: a.Name, State: a.State(), Dir: string(a.Source.GetDir()), Profiles: a.Source.GetProfiles(), Volumes: a.Volumes(), Missing: a.Missing(),
		Services: map[string]view.ServiceJSON{}}
	for _, file := range a.Source.GetFiles() {
		j.Files = append(j.Files, string(file))
	}
	for _, p := range a.Services {
		s := view.ToServiceJSON(p)
		j.Owner, j.Services[p.Spec.App.Service] = s.Owner, s
	}
	return j
}
