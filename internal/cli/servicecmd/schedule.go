package servicecmd

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/schedulecmd"
	"github.com/unum-os/unum/internal/cli/submit"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/service/schedule"
	"github.com/unum-os/unum/internal/service/serviceapi"
)

type scheduleItem struct {
	value
	spec schedulecmd.Spec
	req  *api.AddScheduleRequest // set by plan
}

func parseSchedule(table value, dir string) *scheduleItem {
	spec := schedulecmd.Spec{Name: table.key()}
	flag := func(name string, values ...string) {
		for _, v := range values {
			spec.Flags = append(spec.Flags, [2]string{name, v})
		}
	}
	asFlag := func(v value) { flag(v.key(), v.text()) }
	table.fields("[schedule.NAME]", map[string]func(value){
		"when":     func(v value) { spec.When = v.text() },
		"tz":       func(v value) { spec.TZ = v.zone() },
		"command":  func(v value) { spec.Command = v.words(commandExample) },
		"dir":      func(v value) { spec.Dir = v.text() },
		"snapshot": func(v value) { spec.Snapshot = v.text() },
		"keep":     func(v value) { spec.Keep = v.count() },
		"alone":    func(v value) { spec.Alone = v.flag() },
		"env":      func(v value) { flag("env", v.pairs()...) },
		"labels":   func(v value) { flag("label", v.pairs()...) },
		"secrets":  func(v value) { flag("secret", v.words(`["password"]`)...) },
		"cpus":     func(v value) { flag("cpus", fmt.Sprint(v.number())) },
		"mem":      asFlag, "time": asFlag, "image": asFlag, "output": asFlag,
	})
	if spec.Name == "" { // the daemon would choose another each time
		table.check(errors.New("the schedule's name is empty"))
	}
	if !filepath.IsAbs(spec.Dir) {
		abs, err := submit.DirBelow(dir, spec.Dir)
		table.check(errs.Wrap(err, "find the working directory", ""))
		spec.Dir = abs
	}
	return &scheduleItem{value: table, spec: spec}
}

func (v value) zone() string {
	_, err := schedule.LoadZone(v.text())
	v.check(err)
	return v.text()
}

func (s *scheduleItem) plan(in *invocation, dryRun bool) (err error) {
	os.Unsetenv("TZ") // the default zone is the machine's, not the shell's
	if s.req, err = s.spec.Request(in.ctx, dryRun, in.errOut); err != nil {
		return err
	}
	if s.req.Job != nil {
		s.dropShell(s.req.Job)
	}
	s.req.Replace, s.req.DryRun = true, true
	resp, err := in.daemon.Schedules.Add(in.ctx, s.req)
	if err == nil {
		in.printPlan("schedule "+s.key(), resp.Created, resp.Changed)
	}
	if warning := resp.GetWarning(); warning != "" {
		printf(in.errOut, "unum: schedule %s: %s\n", s.key(), warning)
	}
	return err
}

// dropShell replaces what a job has inherited from the caller, so that a file always gives the same schedule.
func (s *scheduleItem) dropShell(job *api.SubmitRequest) {
	env := map[string]string{}
	set := func(variable string) {
		key, value, _ := strings.Cut(variable, "=")
		env[key] = value
	}
	if slices.ContainsFunc(s.spec.Flags, func(f [2]string) bool { return f[0] == "image" }) {
		for _, variable := range job.Env {
			set(string(variable))
		}
		delete(env, "TERM") // the others are the image's
	} else {
		env, job.Root, job.RootIsImage = serviceapi.StandardEnv(uint32(os.Geteuid())), "", false
	}
	for _, f := range s.spec.Flags {
		if f[0] == "env" {
			set(f[1])
		}
	}
	job.Env, job.Umask, job.Rlimits = nil, 0o022, nil
	for _, key := range slices.Sorted(maps.Keys(env)) {
		job.Env = append(job.Env, []byte(key+"="+env[key]))
	}
}

func (s *scheduleItem) apply(in *invocation) error {
	s.req.DryRun = false
	_, err := in.daemon.Schedules.Add(in.ctx, s.req)
	return err
}
