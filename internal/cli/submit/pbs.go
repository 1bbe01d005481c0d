package submit

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/slurmopt"
)

// pbsSettings are what only #PBS directives can say.
type pbsSettings struct {
	ignore bool   // sbatch --ignore-pbs
	shell  string // for a script without a #! line
	join   string // oe: both streams go to the output file; eo: to the error file
}

var pbsOptions = parseOptionTable(`A,A= d,d= e,e= h,h j,j= J,J= k,k= l,l= m,m= M,M= N,N= o,o= p,p= P,P= q,q= r,r= S,S= t,t= v,v= V,V w,w= W,W=`)

func (j *job) applyPBSLine(words []string) {
	for _, f := range j.scanLine(pbsOptions, words) {
		if err := j.setPBS(f.Name, f.Value); err != nil {
			j.fault(fmt.Errorf("-%s %w", f.Name, err))
		}
	}
}

// setPBS applies one option of PBS Professional or Torque.
func (j *job) setPBS(letter, v string) (err error) {
	r := j.req
	switch letter {
	case "N":
		return j.setName(v)
	case "o":
		return j.setPath(&r.Stdout, pbsPattern(v))
	case "e":
		return j.setPath(&r.Stderr, pbsPattern(v))
	case "j":
		j.pbs.join = v
		return oneOf(v, "oe", "eo", "n")
	case "d", "w":
		return j.setPath(&j.dir, v)
	case "S":
		if j.pbs.shell = v; !filepath.IsAbs(v) || strings.ContainsAny(v, "@,") {
			return fmt.Errorf("%q: want the absolute path of one shell", v)
		}
	case "V": // a job always inherits the environment
	case "v":
		return j.export(splitList(v))
	case "l":
		var faults []error
		for item := range strings.SplitSeq(v, ",") {
			faults = append(faults, j.setPBSResource(item))
		}
		return errors.Join(faults...)
	case "J", "t":
		r.Array, r.ArrayLimit, err = parseArray(v)
	case "W":
		list, ok := strings.CutPrefix(v, "depend=")
		if !ok {
			return fmt.Errorf("%q: only depend= is supported", v)
		}
		return j.setDependencies(list)
	case "h":
		r.Held = true
	case "p":
		return j.setPriority(v)
	case "r":
		r.NoRestart = v == "n"
		return oneOf(v, "y", "n")
	case "q":
		r.Tags["partition"] = api.Text(v)
	case "A", "P":
		r.Tags["account"] = api.Text(v)
	case "M":
		j.mail().To, j.defaultMail = api.Text(v), "FAIL"
	case "m":
		for _, letter := range strings.ReplaceAll(v, ",", "") {
			event := map[rune]string{'a': "FAIL", 'b': "BEGIN", 'e': "END", 'f': "FAIL", 'j': "ARRAY_TASKS", 'n': "NONE", 'p': "NONE"}[letter]
			if j.addMailEvents(event) != nil {
				return fmt.Errorf("%q: want n, or some of the letters a, b, e and j", v)
			}
		}
	case "k":
		j.ignore("-k")
	}
	return err
}

// setPBSResource applies one NAME=VALUE of the option -l.
func (j *job) setPBSResource(item string) (err error) {
	s := &j.shape
	var n int64
	switch name, v, _ := strings.Cut(item, "="); name {
	case "walltime":
		var d time.Duration
		d, err = parseWalltime(v)
		j.setTime(d)
	case "nodes", "select":
		return j.setPBSNodes(name, v)
	case "procs":
		s.tasks, err = parseCount(v)
	case "ncpus":
		s.minCPUs, err = parseCount(v)
	case "ngpus", "gpus":
		s.resources[queuestate.GPU], err = parseInt(v, 0, maxCount)
	case "mem":
		if n, err = parseSize(v); err == nil {
			err = j.setMemory(n, perJob)
		}
	case "pmem":
		if n, err = parseSize(v); err == nil {
			err = j.setMemory(n, perCPU)
		}
	case "place":
		for how := range strings.SplitSeq(v, ":") {
			if strings.HasPrefix(how, "excl") {
				j.req.Exclusive = true
			} else if how != "scatter" && how != "free" && how != "shared" {
				j.ignore("-l place")
			}
		}
	case "vmem", "pvmem", "file":
		j.ignore("-l " + name)
	default:
		err = fmt.Errorf("%q is not supported", item)
	}
	return err
}

// setPBSNodes reads COUNT[:NAME=VALUE...], as in nodes=2:ppn=4 or select=2:ncpus=4:mem=1gb. Each chunk gets a node.
func (j *job) setPBSNodes(keyword, spec string) (err error) {
	if strings.Contains(spec, "+") {
		return fmt.Errorf("%q: nodes of different kinds are not supported", spec)
	}
	s, parts := &j.shape, strings.Split(spec, ":")
	if strings.Contains(parts[0], "=") {
		parts = slices.Insert(parts, 0, "1")
	}
	if s.minNodes, err = parseCount(parts[0]); err != nil {
		return err
	}
	s.maxNodes, s.tasksPerNode = s.minNodes, 1
	for _, part := range parts[1:] {
		var n int64
		switch name, v, _ := strings.Cut(part, "="); name {
		case "ppn", "mpiprocs":
			s.tasksPerNode, err = parseCount(v)
		case "ncpus", "ngpus", "gpus":
			err = j.setPBSResource(part)
		case "ompthreads":
			_, err = parseCount(v)
			j.setEnv = append(j.setEnv, "OMP_NUM_THREADS="+v)
		case "mem":
			if n, err = parseSize(v); err == nil {
				err = j.setMemory(n, perNode)
			}
		default:
			err = fmt.Errorf("%s: %q is not supported", keyword, part)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// parseWalltime reads [[[DAYS:]HOURS:]MINUTES:]SECONDS.
func parseWalltime(v string) (time.Duration, error) {
	slurm := v
	switch strings.Count(v, ":") {
	case 0:
		slurm = "0:" + v
	case 3:
		slurm = strings.Replace(v, ":", "-", 1)
	}
	d, err := slurmopt.ParseDuration(slurm)
	if err != nil || strings.Contains(v, "-") {
		return 0, fmt.Errorf("walltime %q: want HOURS:MINUTES:SECONDS", v)
	}
	return d, nil
}

// pbsPattern translates the variables that PBS expands in a file name.
func pbsPattern(path string) string {
	if host, rest, ok := strings.Cut(path, ":"); ok && !strings.Contains(host, "/") && strings.HasPrefix(rest, "/") {
		path = rest
	}
	pairs := []string{"%", "%%", "^array_index^", "%a"}
	for name, code := range map[string]string{"PBS_JOBID": "%j", "PBS_JOBNAME": "%x", "PBS_ARRAYID": "%a", "PBS_ARRAY_INDEX": "%a"} {
		pairs = append(pairs, "$"+name, code, "${"+name+"}", code)
	}
	return strings.NewReplacer(pairs...).Replace(path)
}

// namePBSFiles gives each stream the file NAME.oID or NAME.eID, unless the user has named a file and not a directory.
func (j *job) namePBSFiles() {
	r := j.req
	name := func(given []byte, letter string) []byte {
		path, full := string(given), string(given)
		if !filepath.IsAbs(path) {
			full = filepath.Join(string(r.Cwd), path)
		}
		if st, err := os.Stat(full); !strings.HasSuffix(path, "/") && path != "" && (err != nil || !st.IsDir()) {
			return given
		}
		if len(r.Array) > 0 {
			return []byte(filepath.Join(path, "%x."+letter+"%A.%a"))
		}
		return []byte(filepath.Join(path, "%x."+letter+"%j"))
	}
	r.Stdout, r.Stderr = name(r.Stdout, "o"), name(r.Stderr, "e")
	switch j.pbs.join {
	case "oe":
		r.Stderr = nil
	case "eo":
		r.Stdout, r.Stderr = r.Stderr, nil
	}
}
