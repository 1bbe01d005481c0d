package submit

import (
	"errors"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/jobopt"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

func TestSbatchOptions(t *testing.T) {
	f := newFake(t)
	for options, want := range map[string][]string{
		"":                                       {"name: wrap", "needs: 1 CPU\n", "slurm-%j.out", "SLURM_TASKS_PER_NODE=1\n", "!SLURM_NTASKS", "!SLURM_GPUS", "!SLURM_OPEN_MODE", "!sbatch: "},
		"-n4":                                    {"needs: 4 CPUs\n", "SLURM_NTASKS=4", "SLURM_NPROCS=4", "ntasks=4"},
		"-n7 --mem-per-cpu=1G":                   {"needs: 7 CPUs, 7 GiB\nor: 4 CPUs, 4 GiB on each of 2 nodes\nor: 3 CPUs, 3 GiB on each of 3 nodes\n", "SLURM_MEM_PER_CPU=1024"},
		"-n12":                                   {"needs: 12 CPUs\n"}, // only the node that is down can hold it
		"-n3 -c2 -x a1":                          {"needs: 6 CPUs\n", "not on: a1", "SLURM_CPUS_PER_TASK=2"},
		"-N3 -n5":                                {"2 CPUs on each of 3 nodes", "SLURM_TASKS_PER_NODE=2(x2),1\n"},
		"-N2 -c3":                                {"3 CPUs on each of 2 nodes", "SLURM_TASKS_PER_NODE=1(x2)\n"},
		"-N2 --ntasks-per-node=3":                {"3 CPUs on each of 2 nodes", "SLURM_NTASKS=6", "SLURM_NTASKS_PER_NODE=3"},
		"-n6 --tasks-per-node=2":                 {"2 CPUs on each of 3 nodes"},
		"-N2 -n1":                                {"needs: 1 CPU\n", "nodes is 1 instead of 2"},
		"-w a[1-2]":                              {"on each of 2 nodes", "on: a1, a2"},
		"-w a[1-2] -N1":                          {"needs: 1 CPU\n", "on: a1, a2"},
		"-G4 --cpus-per-gpu=2":                   {"needs: 4 CPUs, gpu=2 on each of 2 nodes", "!or:", "SLURM_GPUS=4\n", "SLURM_CPUS_PER_GPU=2\n"},
		"-n2 --gpus-per-task=1":                  {"needs: 2 CPUs, gpu=2\n", "SLURM_GPUS_PER_TASK=1\n", "SLURM_GPUS_ON_NODE=2\n"},
		"-G2 --ntasks-per-gpu=2":                 {"needs: 4 CPUs, gpu=2\n", "SLURM_NTASKS=4\n", "SLURM_NTASKS_PER_GPU=2\n"},
		"-N2 --gres=gpu:2 --ntasks-per-gpu=1":    {"2 CPUs, gpu=2 on each of 2 nodes", "SLURM_NTASKS=4\n"},
		"-n3 --ntasks-per-gpu=2":                 {"needs: 3 CPUs, gpu=2\n"},
		"-N2 --exclusive":                        {"SLURM_TASKS_PER_NODE=4(x2)\n", "!SLURM_NTASKS"},
		"--exclusive -c5":                        {"SLURM_TASKS_PER_NODE=3\n"},
		"--exclusive -n2 -N1":                    {"SLURM_TASKS_PER_NODE=2\n"},
		"--open-mode=append":                     {"append: yes", "SLURM_OPEN_MODE=a\n"},
		"-o none -i NONE":                        {"output: /dev/null", "input: /dev/null"},
		"--gres=gpu:v100:2,fpga --mem-per-gpu=1": {"1 CPU, 2 MiB, fpga=1, gpu=2", "type v100 is ignored"},
		"--gpus-per-node=1 --gres=fpga":          {"fpga=1, gpu=1", "SLURM_GPUS_PER_NODE=1\n"},
		"--movable":                              {"movable: yes"},
		"--movable --movable=no":                 {"movable: no"},
		"--mem=0":                                {"needs: 1 CPU, exclusive"},
		"-C attic&x86_64,owner=ana":              {"labels: owner=ana, place=attic, processor=amd64"},
		"-a 9,0-4:2,2%3":                         {"array: 0-4:2,9%3", "slurm-%A_%a.out"},
		"-d afterok:1:2_0,afternotok:3,singleton": {"1 has succeeded", "2_0 has succeeded", "3 has failed", "earlier jobs"},
		"-d 5":                                             {"5 has ended"},
		"-b 16:00 --deadline=tomorrow -t 5":                {"begin: 2030-06-15 16:00:00", "deadline: 2030-06-16 00:00:00"},
		"--nice -H --no-requeue":                           {"priority: -100", "held: yes", "restart: no"},
		"-t 5 --signal=USR2":                               {"SIGUSR2 to the script's processes, 1m0s before"},
		"--signal=B:USR2@30":                               {"no effect without --time", "signal: SIGUSR2"},
		"-t 5 -t infinite -i in -o x -e x":                 {"!time limit", "input: in", "!errors:"},
		"--comment=c --wckey=w":                            {"tags: comment=c, wckey=w", "!sbatch: "},
		"-p p -A a -q q":                                   {"account=a", "SLURM_JOB_QOS=q", "partition=p", "SLURM_JOB_PARTITION=p", "SLURM_JOB_ACCOUNT=a"},
		"-L x -L a:2,b@db --reservation r":                 {"license: a=2\nlicense: b@db=1\nreservation: r\n", "!x=1"},
		"--mail-type=begin --mail-type=END,TIME_LIMIT_90":  {"mail: BEGIN,END to you", "no mail is sent for TIME_LIMIT_90"},
		"--mail-user=a@b --mail-type=all":                  {"mail: BEGIN,END,FAIL,REQUEUE to a@b"},
		"--mail-type=all --mail-type=none --mail-user=a@b": {"!mail"},
		"--mail-user=a@b":                                  {"!mail"},
		"-d after:1+90:2?aftercorr:3":                      {"1 has started, and 1h30m0s", "2 has started\n", "3's task", "any one of these"},
	} {
		f.expect("sbatch --wrap true "+options, 0, want...)
	}
	for options, want := range map[string]string{
		"--bogus":                     `sbatch: error: unrecognized option "--bogus"`,
		"--container=x":               "--container is not supported",
		"-L a:0":                      "want NAME[:COUNT]",
		"-L a|b":                      "want NAME[:COUNT]",
		"--mail-type=often":           "want NONE, ALL",
		"-n100":                       "100 CPUs on one node, or 34 CPUs on each of 3 nodes",
		"-N2 -n5 --ntasks-per-node=2": "do not fit",
		"-N3 -w a1":                   "name all of them",
		"-N0":                         `--nodes "0"`,
		"-c -1":                       `--cpus-per-task "-1"`,
		"--mem=1 --mem-per-cpu=1":     "only one way",
		"--mem-per-gpu=1":             "need GPUs",
		"--ntasks-per-gpu=1":          "needs --ntasks, --gpus",
		"-G1 -n3 --ntasks-per-gpu=2":  "give 2 tasks",
		"--gres=gpu:-1":               `--gres "-1"`,
		"-C skylake":                  "no node has a label",
		"-C attic,cellar":             "also asks for place=attic",
		"-C a|b":                      "only features joined by &",
		"-d expand:1":                 `"expand" is not supported`,
		"-d afterok:1+5":              "want a job ID",
		"-d after:1+x":                "want a number of minutes",
		"-d afterok:":                 "want a job ID",
		"-d afterok:1?afterok:2,3":    "either with commas or with ?",
		"-a 5-1":                      "want indexes",
		"-a 0-2000000000":             "at most 500000",
		"--signal=NOPE":               "want [B:]SIGNAL",
		"--deadline=noon":             "needs --time",
		"--open-mode=x":               "want one of append",
		"-D nowhere":                  "DIR/nowhere does not exist",
		"job.sh":                      "takes the place of a script",
	} {
		f.refuses("sbatch --wrap true "+options, want)
	}
}

func TestTagsForDisplay(t *testing.T) {
	f := newFake(t)
	f.write("job.sh", "#!/bin/sh\n")
	for line, want := range map[string][2]string{
		"sbatch -D / -t 5 ./job.sh x":                        {f.dir + "/job.sh", "sbatch -D / -t 5 ./job.sh x"},
		"sbatch --export=ALL,KEY=secret --wrap 'cat secret'": {"", "sbatch --export=... --wrap ..."},
		"sbatch job.sh " + strings.Repeat("ä", maxLine):      {f.dir + "/job.sh", "sbatch job.sh " + strings.Repeat("ä", (maxLine-14)/2) + "..."},
		"submit job.sh": {f.dir + "/job.sh", ""},
	} {
		tags := f.expect(line, 0).req.GetTags()
		if got := [2]string{tags[ScriptTag], tags[LineTag]}; got != want {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
}

// TestEveryOptionIsHandled checks that the tables of options and the code that applies them agree.
func TestEveryOptionIsHandled(t *testing.T) {
	for _, o := range parseOptionTable(slurmHonoured, slurmCommandLine, slurmSite, slurmHints) {
		if err := newJob(machine{}).setSlurm(o.Name, "1"); err != nil && err.Error() == "is not supported" {
			t.Errorf("--%s is not handled", o.Name)
		}
	}
	for _, o := range jobopt.Options {
		if o.Refusal(jobopt.Submit|jobopt.Schedule) == nil && errors.Is(newJob(machine{}).setFlag(jobopt.Value{Name: o.Name, Text: "1"}), jobopt.ErrUnhandled) {
			t.Errorf("the flag --%s is not handled", o.Name)
		}
	}
	for _, name := range inputVariables {
		if found, _, _ := slurmopt.Scan(slurmOptions, []string{"--" + name, "1"}); len(found) != 1 || found[0].Name != name {
			t.Errorf("a variable stands for the unknown option %s", name)
		}
	}
}

func TestFlags(t *testing.T) {
	f := newFake(t)
	for flags, want := range map[string][]string{
		"--cpus 0.5 --mem 1.5G --time 2d1h":                        {"0.5 CPUs, 1.5 GiB", "49h0m0s", "!SLURM_", "!OMPI_"},
		"--time 1:30:00 --checkpoint-every 1-0":                    {"1h30m0s", "every 24h0m0s"},
		"--array 1-100%8 --output %a.log --err %a.err":             {"array: 1-100%8", "output: %a.log", "errors: %a.err", "!unum: "},
		"--after 1,2_3 --after-any 4 --after-failure 5":            {"1 has succeeded", "2_3 has succeeded", "4 has ended", "5 has failed"},
		"--nodes 2 --cpus 4 --resource gpu=1":                      {"4 CPUs, gpu=1 on each of 2 nodes", "SLURM_TASKS_PER_NODE=4(x2)", "OMPI_MCA_plm=rsh", "output: unum logs ID"},
		"--label place=attic --on n1,a2 --not-on big":              {"labels: place=attic", "on: a2, n1", "not on: big"},
		"--priority -1 --retries 2 --name x -e A=b=c":              {"priority: -1", "retries: 2", "name: x", "A=b=c\n"},
		"--hold --preemptible --no-restart --exclusive":            {"held: yes", "preemptible: yes", "restart: no", "exclusive"},
		"--begin +2h --deadline 'tomorrow 9:00' --time 1s":         {"begin: 2030-06-15 16:00:00", "deadline: 2030-06-16 09:00:00"},
		"--begin 2030-07-01 --deadline 13:00 --time 1s":            {"begin: 2030-07-01 00:00:00", "deadline: 2030-06-16 13:00:00"},
		"--partition p --license a=2 --license b --mail x@y":       {"partition=p", "a=2", "b=1", "mail: END to x@y", "!unum: "},
		"--mail x@y --mail-on fail --after-start 1 --after-task 2": {"mail: FAIL to x@y", "1 has started", "2's task"},
		"--notify":                           {"notice: END", "!mail:"},
		"--notify --mail x@y --mail-on fail": {"notice: FAIL", "mail: FAIL to x@y"},
		"--begin 2030-07-01T10:00:00Z":       {"begin: 2030-07-01 12:00:00"},
		"--begin '2030-07-01 9:30'":          {"begin: 2030-07-01 09:30:00"},
	} {
		f.expect("submit "+flags+" true", 0, want...)
	}
	for flags, want := range map[string][]string{
		"--time 10 --mem 100":         {"10m for minutes", "10s for seconds", "100M for MiB"},
		"--time 10:00":                {"10m00s", "10h00m"},
		"--time -1h --cpus NaN":       {"duration above 0", "number of processors"},
		"--time 999999d":              {"duration above 0"},
		"--begin 0930 --deadline 1/2": {`--begin "0930"`, `--deadline "1/2"`},
		"--after '' --after 0":        {"--after needs a value", "want a job ID"},
		"--resource gpu --label x":    {"want NAME=COUNT", "want KEY=VALUE"},
		"--root /nowhere/at/all":      {"there is no such file"},
	} {
		f.refuses("submit "+flags+" true", want...)
	}
}

// A schedule's TOML file names its keys like the flags or their aliases.
func TestFlagsOfASchedule(t *testing.T) {
	j := newJob(machine{})
	j.applyFlags(jobopt.Schedule, [][2]string{{"output", "report.log"}, {"time", "2d"}})
	if string(j.req.Stdout) != "report.log" || j.req.Time.AsDuration().Hours() != 48 || len(j.faults) > 0 {
		t.Errorf("%v, %v", j.req, j.faults)
	}
}

func TestScheduleKeepsTheLinksOfItsDirectory(t *testing.T) {
	f := newFake(t)
	shared := f.dir + "/shared"
	if err := errors.Join(os.MkdirAll(shared+"/release", 0o755), os.WriteFile(shared+"/release/task", nil, 0o755),
		os.Symlink("release", shared+"/current"), os.Symlink("shared/current", f.dir+"/local")); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct{ in, key, flag string }{
		{in: shared + "/current"},
		{in: f.dir + "/local"}, // other nodes lack this link
		{in: f.dir, key: shared + "/current"},
		{in: shared, flag: "current"},
		{in: shared + "/current", flag: "."},
	} {
		t.Chdir(c.in)
		var flags [][2]string
		if c.flag != "" {
			flags = append(flags, [2]string{"dir", c.flag})
		}
		var said strings.Builder
		j := newJob(machine{&daemon{socket: f.socket, attempt: time.Minute}, testNow, func(dir string) bool { return strings.HasPrefix(dir, shared) }})
		r, err := j.repeat(t.Context(), []string{"./task"}, c.key, flags, false, &said)
		if err != nil || string(r.Cwd) != shared+"/current" || len(r.On) > 0 || said.Len() > 0 {
			t.Errorf("%+v: directory %s, on %v: %v: %s", c, r.Cwd, r.On, err, &said)
		}
	}
}

func TestWhatIsKeptForTheQueue(t *testing.T) {
	f := newFake(t)
	if r := f.expect("sbatch -t UNLIMITED --mail-user=a@b --wrap true", 0).req; r.GetTime() == nil || r.Time.AsDuration() != 0 || r.Mail.GetTo() != "a@b" {
		t.Errorf("time %v, mail %v", r.GetTime(), r.GetMail())
	}
	f.refuses("sbatch -t 0 --deadline=noon --wrap true", "needs --time")
	f.write("job.sh", "#!/bin/sh\n#SBATCH -L matlab:2,other --mail-type=ALL\n")
	f.expect("submit --license matlab=1 --mail-on fail job.sh", 0, "license: matlab=1\n", "!other", "mail: FAIL to you")
	f.write("job.pbs", "#PBS -M a@b\ntrue\n")
	f.expect("sbatch job.pbs", 0, "mail: FAIL to a@b")
}

func TestPrecedence(t *testing.T) {
	f := newFake(t)
	f.write("job.sh", "#!/bin/sh\n#SBATCH -J script -t 1 --mem-per-cpu=1G -c2 -w a1 -H\n")
	t.Setenv("SBATCH_JOB_NAME", "variable")
	t.Setenv("SBATCH_TIMELIMIT", "2")
	f.expect("sbatch -t 3 --mem=5G job.sh -t 4", 0, "name: variable", "3m0s", "2 CPUs, 5 GiB", `["job.sh" "-t" "4"]`, "!SLURM_MEM_PER_CPU")
	f.expect("submit --cpus 3 --on a2,big --hold=false job.sh", 0, "name: script", "1m0s", "needs: 3 CPUs, 3 GiB\n", "on: a2, big", "SLURM_CPUS_PER_TASK=3", "!held")
	t.Setenv("SBATCH_DISTRIBUTION", "cyclic")
	f.expect("sbatch job.sh", 0, "no such setting: SBATCH_DISTRIBUTION\n")
	t.Setenv("SBATCH_TIMELIMIT", "soon")
	f.refuses("sbatch job.sh", "SBATCH_TIMELIMIT: --time")
}

func FuzzValues(f *testing.F) {
	for _, seed := range []string{"9,0-4:2%3", "afterok:1:2_0,singleton", "after:1+5?aftercorr:2", "2d1h", "1:30:00", "tomorrow 9:00", "4G", "A='b,c',D"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if ranges, limit, err := parseArray(text); err == nil {
			written := arrayText(&api.SubmitRequest{Array: ranges, ArrayLimit: limit})
			again, limit, err := parseArray(written)
			if err != nil || arrayText(&api.SubmitRequest{Array: again, ArrayLimit: limit}) != written {
				t.Errorf("array %s changes when it is read again: %v", written, err)
			}
			for i, r := range ranges {
				if (r.Last-r.First)%r.Step != 0 || i > 0 && r.First <= ranges[i-1].Last {
					t.Errorf("ranges %v", ranges)
				}
			}
		}
		if all, _ := ParseDependencies(text); len(all.GetAfter()) > 0 && all.After[0].Job == 0 {
			t.Error("a dependency on job 0")
		}
		if _, err := parseWhen(text, testNow); err == nil && strings.Trim(text, "0123456789.") == "" {
			t.Error("a number is read as a time")
		}
		if items := splitList(text); !strings.ContainsAny(text, `"'`) && strings.Join(items, ",") != text {
			t.Errorf("items %q", items)
		}
	})
}
