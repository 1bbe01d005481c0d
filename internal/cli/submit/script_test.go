package submit

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the golden files")

// TestJobScripts compares what sbatch makes of each script in testdata with its golden file.
func TestJobScripts(t *testing.T) {
	testdata, _ := filepath.Abs("testdata")
	scripts, _ := filepath.Glob(filepath.Join(testdata, "*.sh"))
	if len(scripts) == 0 {
		t.Fatal("no scripts")
	}
	f := newFake(t)
	alwaysSet := regexp.MustCompile(`(?m)^(PATH|PWD|OMPI_|PRTE_|HYDRA_|SLURM_(SUBMIT|CLUSTER)|PBS_O_HOST|directory:).*\n`)
	for _, path := range scripts {
		text, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		name := filepath.Base(path)
		f.write(name, string(text))
		r := f.run("sbatch", name)
		got := fmt.Sprintf("%s%sexit code %d\n%s", r.stderr, r.stdout, r.code, alwaysSet.ReplaceAllString(r.summary, ""))
		golden := strings.TrimSuffix(path, ".sh") + ".golden"
		if *update {
			f.write(golden, got)
		}
		if want, err := os.ReadFile(golden); err != nil || got != string(want) {
			t.Errorf("%s: got\n%s\nwant (%v)\n%s", name, got, err, want)
		}
		if native := f.run("submit", name); !r.req.GetPbsVariables() && native.summary != r.summary {
			t.Errorf("%s: unum submit asks for\n%s\nbut sbatch for\n%s", name, native.summary, r.summary)
		}
	}
}

func TestScriptsAsPeopleSaveThem(t *testing.T) {
	const clean = "#!/bin/sh\n#SBATCH --job-name=\"a b\" --mem 2G\n#SBATCH -t 5\necho done\n"
	f := newFake(t)
	f.write("job.sh", clean)
	want := f.expect("sbatch job.sh", 0, "name: a b", "2 GiB", "5m0s")
	utf16 := "\xff\xfe"
	for _, c := range []byte(clean) {
		utf16 += string([]byte{c, 0})
	}
	for what, text := range map[string]string{
		"CRLF":                strings.ReplaceAll(clean, "\n", "\r\n"),
		"CR":                  strings.ReplaceAll(clean, "\n", "\r"),
		"byte-order mark":     "\ufeff" + clean,
		"UTF-16":              utf16,
		"leading blank line":  "\n" + clean,
		"tabs":                strings.ReplaceAll(clean, " -", "\t-"),
		"non-breaking spaces": strings.NewReplacer(" -", "\u00a0-", " 2G", "\u202f2G").Replace(clean),
		"zero-width spaces":   strings.NewReplacer("2G", "2G\u200b", "#S", "\u200b#S").Replace(clean),
		"typographic quotes":  strings.Replace(clean, `"a b"`, "\u201ca b\u201d", 1),
		"comments":            strings.Replace(clean, "-t 5", "-t 5 # it's enough", 1),
	} {
		f.write("job.sh", text)
		r := f.run("sbatch", "job.sh")
		if stored := string(r.req.GetScript()); r.summary != want.summary || !strings.HasPrefix(stored, "#!/bin/sh\n") || strings.Contains(stored, "\r") {
			t.Errorf("%s: %s%s%q", what, r.stderr, r.summary, stored)
		}
	}
	for _, line := range []string{"\u2013mem=2G", "\u2014N 2", "--cpus\u2013per\u2013task=2", "--array=1\u20139"} {
		f.write("job.sh", "#!/bin/sh\n#SBATCH "+line+"\n")
		f.refuses("sbatch job.sh", "job.sh:2: #SBATCH "+line, "typographic dash")
	}
}

func TestLinesThatAreNoDirectives(t *testing.T) {
	f := newFake(t)
	for line, named := range map[string]bool{
		"#SBTACH -N 2": true, "#sbatch -N 2": true, "# SBATCH -N 2": true, "  #SBATCH -N 2": true, "#!SBATCH -N 2": true,
		"#BATCH -N 2": true, "#SBATCHH -N 2": true, "#PSB -l nodes=2": true, "#BSUB -n 2": true, "#$ -cwd": true,
		"##SBATCH -N 2": false, "# #SBATCH -N 2": false, "# sbatch -N 2 job.sh": false, "# bash -x": false, "# NOTE - x": false, "#": false,
	} {
		f.write("job.sh", "#!/bin/sh\n"+line+"\ntrue\n")
		if r := f.expect("sbatch job.sh", 0, "needs: 1 CPU\n"); strings.Contains(r.stderr, "job.sh:2: ") != named {
			t.Errorf("%q: remarks %q", line, r.stderr)
		}
	}
}

func TestScriptOrCommand(t *testing.T) {
	f := newFake(t)
	f.write("job", "echo hello\n")
	f.write("true", "#!/bin/sh\n")
	f.write("binary", "\x7fELF\x00")
	for name, want := range map[string]string{"job": "#!/bin/sh\necho hello\n", "./true": "#!/bin/sh\n", "true": "", "./binary": ""} {
		r := f.expect("submit "+name+" --time 5", 0, `["`+name+`" "--time" "5"]`, "output: unum logs ID", "!SLURM_")
		if string(r.req.GetScript()) != want {
			t.Errorf("%s: script %q, want %q", name, r.req.GetScript(), want)
		}
	}
	f.write("text.wasm", "#!/bin/sh\n")
	f.expect("submit text.wasm", 0, `["unum-wasm" "./text.wasm"]`)
	f.expect("submit 'echo a b'", 0, "sh -c")
	f.expect("submit echo $UNUM_TASK", 0, "only a shell expands")
	f.expect("submit sh -c 'echo $UNUM_TASK'", 0, "!unum: ")

	f.write("directives.sh", "#SBATCH -c 2\necho $SLURM_ARRAY_TASK_ID\n")
	f.write("variables.sh", "echo $SLURM_ARRAY_TASK_ID\n")
	f.expect("submit bash -e directives.sh", 0, "#SBATCH lines of directives.sh have no effect", "needs: 1 CPU\n")
	for command, want := range map[string]bool{"variables.sh": true, "sh variables.sh": true, "sh -c 'echo $SLURM_JOB_ID'": true, "sh job": false} {
		if r := f.expect("submit --array 1-2 "+command, 0, "!no effect"); r.req.GetSlurmVariables() != want {
			t.Errorf("%s gets Slurm's variables: %v", command, !want)
		}
	}

	f.write("fit.py", "import os\n")
	f.refuses("submit fit.py", "must start with #!")
	f.refuses("sbatch job", "must start with #!")
	f.refuses("sbatch binary", "not a text file")
	f.refuses("sbatch missing.sh", "sbatch: error: read missing.sh: no such file")
	f.refuses("sbatch", "the script is empty")
	f.write("large.sh", "#!/bin/sh\n:"+strings.Repeat(" ", maxScript))
	f.refuses("submit large.sh", "at most 1 MiB")

	f.write("job.sh", "#!/bin/bash\n# module load x\nsource x; module load gcc\ncd $(dirname \"$0\")\n")
	f.expect("sbatch job.sh", 0, "job.sh:3: the script calls module", "job.sh:4: the job runs a copy")
	t.Setenv("MODULESHOME", "/opt/lmod")
	f.expect("sbatch job.sh", 0, "!calls module")
}

func TestPBS(t *testing.T) {
	f := newFake(t)
	for line, want := range map[string][]string{
		"-l walltime=90,mem=1gb -l nodes=2:ppn=3:gpus=1":     {"1m30s", "3 CPUs, 512 MiB, gpu=1 on each of 2 nodes", "UNUM_PBS_SLOTS=3", "SLURM_TASKS_PER_NODE=3(x2)"},
		"-l select=ncpus=4:mpiprocs=2:ompthreads=2":          {"needs: 4 CPUs\n", "UNUM_PBS_SLOTS=2", "OMP_NUM_THREADS=2", "!SLURM_"},
		"-l walltime=1:02:00:00,place=scatter:excl":          {"26h0m0s", "exclusive"},
		"-l procs=2,pmem=1gb -r n -h -p -5":                  {"2 CPUs, 2 GiB", "restart: no", "held: yes", "priority: -5"},
		"-t 1-3 -o host:/dev/null -e logs/":                  {"output: /dev/null", "errors: logs/%x.e%A.%a"},
		"-j eo -e 100%.${PBS_JOBNAME} -W depend=afterok:7:8": {"output: 100%%.%x\n", "!errors:", "7 has succeeded", "8 has succeeded"},
	} {
		f.write("job.pbs", "#PBS "+line+"\ntrue\n")
		f.expect("submit job.pbs", 0, want...)
	}
	for _, line := range []string{"-l nodes=1:fast", "-l select=1+2", "-l mem=100", "-l cput=1", "-l walltime=1-2", "-W umask=022", "-I", "-j x"} {
		f.write("job.pbs", "#PBS "+line+"\ntrue\n")
		f.refuses("submit job.pbs", "job.pbs:1: #PBS "+line+": ")
	}
	f.write("job.pbs", "#PBS -S /bin/zsh\ntrue\n")
	if r := f.expect("sbatch job.pbs", 0); !strings.HasPrefix(string(r.req.GetScript()), "#!/bin/zsh\n#PBS") {
		t.Errorf("script %q", r.req.GetScript())
	}
	f.write("job.pbs", "#!/bin/sh\n#PBS -I\n")
	f.expect("sbatch --ignore-pbs job.pbs", 0, "slurm-%j.out")
}

func FuzzScript(f *testing.F) {
	scripts, _ := filepath.Glob("testdata/*.sh")
	for _, path := range scripts {
		text, _ := os.ReadFile(path)
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, raw []byte) {
		s, err := decodeScript("x", raw)
		if err != nil {
			return
		}
		j := newJob(machine{now: testNow})
		if j.useScript(s, true); len(j.faults) > 0 {
			return
		}
		if !strings.HasPrefix(string(j.req.Script), "#!") {
			t.Errorf("script %q", j.req.Script)
		}
		if least, most, err := j.nodeRange(); err == nil {
			if l := j.shape.on(least); least < 1 || most < least || l.tasks < least || l.each.MilliCpus < milli || l.each.MemoryBytes < 0 {
				t.Errorf("%d to %d nodes, %d tasks, %v", least, most, l.tasks, l.each)
			}
		}
	})
}

func FuzzSplitWords(f *testing.F) {
	f.Add(`-J "a b" 'c\' d\ e # f`)
	f.Fuzz(func(t *testing.T, line string) {
		words, err := splitWords(line)
		if err != nil {
			return
		}
		quoted := ""
		for _, w := range words {
			quoted += ` "` + strings.NewReplacer(`\`, `\\`, `"`, `\"`).Replace(w) + `"`
		}
		if again, err := splitWords(quoted); err != nil || !slices.Equal(again, words) {
			t.Errorf("%q, quoted as %s, gives %q, %v", words, strconv.Quote(quoted), again, err)
		}
	})
}
