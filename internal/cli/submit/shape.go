package submit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cluster/queuestate"
	"github.com/unum-os/unum/internal/control/api"
)

// milli converts CPUs to the unit of a request.
const milli = int64(queuestate.CPU)

// shape is the size of a job in Slurm's terms. Zero means that the user has not said.
type shape struct {
	minNodes, maxNodes  int64
	listed              int64 // nodes of --nodelist, which the job gets all of unless it says how many it wants
	tasks, tasksPerNode int64
	tasksPerGPU         int64
	cpusPerTask         int64
	cpusPerGPU          int64
	minCPUs             int64
	milliCPUs           int64 // on each node; overrides the three above

	memory                         memory
	resources                      map[string]int64 // on each node
	gpus, gpusPerNode, gpusPerTask int64
	gpuType                        string
}

// memory is the last option that sets the job's memory.
type memory struct {
	bytes  int64
	per    memoryUnit
	source string // see origin
}

type memoryUnit uint8

const (
	perNode memoryUnit = iota + 1 // with 0 bytes: all of the node's memory
	perCPU
	perGPU
	perJob
)

// setMemory refuses two kinds of memory option from one source, as Slurm does.
func (j *job) setMemory(bytes int64, per memoryUnit) error {
	old := j.shape.memory
	delete(j.req.Tags, "mem-per-cpu") // it may come from an option that this one overrides
	j.shape.memory = memory{bytes, per, j.at.source}
	if old.per != 0 && old.per != per && old.source == j.at.source {
		return errors.New("conflicts with an earlier option: state the memory in only one way")
	}
	return nil
}

// layout is a shape on a certain number of nodes. Each node has room for the largest share of tasks.
type layout struct {
	nodes int64
	tasks int64 // in all: as many as were asked for, or else as the CPUs can hold
	each  *api.Amount
}

func divideUp(a, b int64) int64 { return a/b + min(a%b, 1) }

func (s *shape) on(nodes int64) layout {
	tasks := cmp.Or(s.tasks, nodes*max(s.tasksPerNode, 1))
	share := divideUp(tasks, nodes)
	counts := maps.Clone(s.resources)
	counts[queuestate.GPU] = max(counts[queuestate.GPU], s.gpusPerNode, divideUp(s.gpus, nodes), share*s.gpusPerTask)
	each := &api.Amount{Resources: map[string]uint32{}}
	for name, n := range counts {
		if n > 0 {
			each.Resources[name] = uint32(min(n, math.MaxUint32))
		}
	}
	gpus := int64(each.Resources[queuestate.GPU])
	if gpus > 0 && s.gpuType != "" {
		each.Resources[queuestate.GPU+":"+s.gpuType] = uint32(gpus)
	}
	each.MilliCpus = cmp.Or(s.milliCPUs, milli*max(share*max(s.cpusPerTask, 1), gpus*s.cpusPerGPU, s.minCPUs))
	switch m := s.memory; m.per {
	case perNode:
		each.MemoryBytes = m.bytes
	case perJob:
		each.MemoryBytes = divideUp(m.bytes, nodes)
	case perCPU:
		each.MemoryBytes = saturatedProduct(m.bytes, divideUp(each.MilliCpus, milli))
	case perGPU:
		each.MemoryBytes = saturatedProduct(m.bytes, gpus)
	}
	if s.tasks == 0 && s.tasksPerNode == 0 && s.cpusPerTask == 0 {
		tasks = nodes * max(each.MilliCpus/milli, 1)
	}
	return layout{nodes, tasks, each}
}

// saturatedProduct turns an overflow into a demand that the queue refuses.
func saturatedProduct(a, b int64) int64 {
	if b > 0 && a > math.MaxInt64/b {
		return math.MaxInt64
	}
	return a * b
}

// tasksPerNode returns the distribution of the tasks in Slurm's form, such as 3(x2),2.
func (l layout) tasksPerNode() string {
	var parts []string
	add := func(tasks, nodes int64) {
		if nodes > 1 {
			parts = append(parts, fmt.Sprintf("%d(x%d)", tasks, nodes))
		} else if nodes == 1 {
			parts = append(parts, strconv.FormatInt(tasks, 10))
		}
	}
	add(l.tasks/l.nodes+1, l.tasks%l.nodes)
	add(l.tasks/l.nodes, l.nodes-l.tasks%l.nodes)
	return strings.Join(parts, ",")
}

// applyTasksPerGPU derives the tasks from the GPUs, or the GPUs from the tasks.
func (s *shape) applyTasksPerGPU() error {
	onNode := max(s.gpusPerNode, s.resources[queuestate.GPU])
	switch {
	case s.tasksPerGPU == 0:
	case s.gpusPerTask > 0 || s.tasksPerNode > 0:
		return errors.New("--ntasks-per-gpu conflicts with --gpus-per-task and --ntasks-per-node")
	case max(s.gpus, onNode)*s.tasksPerGPU > maxCount:
		return fmt.Errorf("--ntasks-per-gpu gives more than %d tasks", maxCount)
	case s.gpus > 0 && s.tasks > 0 && s.tasks != s.gpus*s.tasksPerGPU:
		return fmt.Errorf("--gpus and --ntasks-per-gpu give %d tasks, but --ntasks asks for %d", s.gpus*s.tasksPerGPU, s.tasks)
	case s.gpus > 0:
		s.tasks = s.gpus * s.tasksPerGPU
	case onNode > 0:
		s.tasksPerNode = onNode * s.tasksPerGPU
	case s.tasks > 0:
		s.gpus = divideUp(s.tasks, s.tasksPerGPU)
	default:
		return errors.New("--ntasks-per-gpu needs --ntasks, --gpus or --gres=gpu")
	}
	return nil
}

// nodeRange returns the numbers of nodes that the options allow.
func (j *job) nodeRange() (least, most int64, err error) {
	s := &j.shape
	least, most = cmp.Or(s.minNodes, s.listed, 1), cmp.Or(s.maxNodes, s.listed, maxCount)
	if s.listed > 0 && least > s.listed {
		return 0, 0, fmt.Errorf("--nodelist names %d of the job's %d nodes; name all of them or none", s.listed, least)
	}
	if s.tasks > 0 && s.tasks < least {
		j.remark("the job has fewer tasks than nodes, so the number of nodes is %d instead of %d", s.tasks, least)
		least = s.tasks
	}
	if s.tasks > 0 && s.tasksPerNode > 0 {
		if least = max(least, divideUp(s.tasks, s.tasksPerNode)); least > most {
			return 0, 0, fmt.Errorf("%d tasks do not fit on %d nodes with %d tasks per node", s.tasks, most, s.tasksPerNode)
		}
	}
	// Only totals can be spread over more nodes.
	return least, min(most, max(least, cmp.Or(s.tasks, s.gpus))), nil
}

// maxLayouts bounds the layouts of a request: the first, and the alternatives that the queue accepts.
const maxLayouts = 16

// allocate returns the layouts among which the scheduler may choose, with ever more nodes, and puts the first into the request.
func (j *job) allocate(ctx context.Context) ([]layout, error) {
	s := &j.shape
	if err := s.applyTasksPerGPU(); err != nil {
		return nil, err
	}
	least, most, err := j.nodeRange()
	if err != nil {
		return nil, err
	}
	layouts := []layout{s.on(least)}
	if (s.memory.per == perGPU || s.cpusPerGPU > 0) && layouts[0].each.Resources[queuestate.GPU] == 0 {
		return nil, errors.New("--mem-per-gpu and --cpus-per-gpu need GPUs; add --gpus or --gres=gpu")
	}
	counted := s.tasks > 0 || s.tasksPerNode > 0
	fills := j.req.Exclusive && !counted // as in Slurm, mpirun then fills the nodes
	if least < most || fills {
		nodes, err := j.usableNodes(ctx)
		if err != nil {
			return nil, err
		}
		if most = min(most, int64(len(nodes))); least < most { // else there is no choice, and the queue explains a refusal
			if layouts, err = s.fitting(nodes, least, most); err != nil {
				return nil, err
			}
		}
		for i := 0; fills && i < len(layouts); i++ {
			l := &layouts[i]
			l.tasks = max(l.tasks, l.nodes*(fewestCPUs(nodes, l.each)/max(s.cpusPerTask, 1)))
		}
	}
	first := layouts[0]
	j.req.Nodes, j.req.Each = uint32(first.nodes), first.each
	j.req.Exclusive = j.req.Exclusive || s.memory.per != 0 && s.memory.bytes == 0
	if counted {
		j.req.Tags["ntasks"] = strconv.FormatInt(first.tasks, 10)
		layouts = slices.DeleteFunc(layouts, func(l layout) bool { return l.tasks != first.tasks })
	}
	return layouts, nil
}

// fitting returns the layouts that the nodes could hold, without those that need more nodes but no less on each.
func (s *shape) fitting(nodes []*api.QueueNode, least, most int64) ([]layout, error) {
	var all []layout
	for n := least; n <= min(most, queuestate.MaxNodes); n++ {
		l, holders := s.on(n), int64(0)
		if len(all) > 0 && proto.Equal(all[len(all)-1].each, l.each) {
			continue
		}
		for _, node := range nodes {
			if holds(node.Capacity, l.each) {
				holders++
			}
		}
		if holders >= n {
			all = append(all, l)
		}
	}
	if len(all) == 0 {
		return nil, errs.E(errs.Invalid, "", "", "the job is too large for the nodes that it may use: it needs %s on %s, or %s on each of %d nodes",
			amountText(s.on(least).each), eachOf(least), amountText(s.on(most).each), most).WithRemedy("unum nodes")
	}
	if len(all) <= maxLayouts {
		return all, nil
	}
	some := make([]layout, maxLayouts) // evenly spread, with the first and the last
	for i := range some {
		some[i] = all[i*(len(all)-1)/(maxLayouts-1)]
	}
	return some, nil
}

func eachOf(nodes int64) string {
	if nodes == 1 {
		return "one node"
	}
	return fmt.Sprintf("each of %d nodes", nodes)
}

// fewestCPUs returns the whole CPUs of the smallest node that can hold the job, or 0 if there is none.
func fewestCPUs(nodes []*api.QueueNode, need *api.Amount) (least int64) {
	for _, n := range nodes {
		if cpus := max(n.Capacity.GetMilliCpus()/milli, 1); holds(n.Capacity, need) && (least == 0 || cpus < least) {
			least = cpus
		}
	}
	return least
}

// allows reports whether the job may use a node. It cannot judge a label that the node does not show.
func (j *job) allows(n *api.QueueNode) bool {
	named := func(list []string) bool {
		names := []string{n.Host, ids.HostPrefix + n.Host, ids.Node(n.Node).String(), ids.Node(n.Node).ExactName()}
		return slices.ContainsFunc(list, func(name string) bool { return slices.Contains(names, name) })
	}
	for key, want := range j.req.Labels {
		if have, ok := n.Labels[key]; have != want && (ok || key != processorLabel) {
			return false
		}
	}
	return (len(j.req.On) == 0 || named(j.req.On)) && !named(j.req.NotOn)
}

func holds(capacity, need *api.Amount) bool {
	for name, n := range need.Resources {
		if capacity.GetResources()[name] < n {
			return false
		}
	}
	return capacity.GetMilliCpus() >= need.MilliCpus && capacity.GetMemoryBytes() >= need.MemoryBytes
}

func amountText(a *api.Amount) string {
	text := strconv.FormatFloat(float64(a.MilliCpus)/float64(milli), 'f', -1, 64) + " CPU"
	if a.MilliCpus != milli {
		text += "s"
	}
	if a.MemoryBytes > 0 {
		text += ", " + units.Bytes(uint64(a.MemoryBytes))
	}
	for _, name := range slices.Sorted(maps.Keys(a.Resources)) {
		text += fmt.Sprintf(", %s=%d", name, a.Resources[name])
	}
	return text
}

const processorLabel = "processor"

// setConstraint reads Slurm's features, joined by & or commas. A feature is KEY=VALUE, an architecture, or the value of a label.
func (j *job) setConstraint(text string) error {
	if strings.ContainsAny(text, "|[]*()") {
		return fmt.Errorf("%q: only features joined by & are supported", text)
	}
	j.features = nil
	clear(j.req.Labels)
	for feature := range strings.FieldsFuncSeq(api.Text(text), func(r rune) bool { return r == '&' || r == ',' }) {
		switch key, value, ok := strings.Cut(feature, "="); {
		case ok:
			j.req.Labels[key] = value
		case feature == "amd64" || feature == "x86_64":
			j.req.Labels[processorLabel] = "amd64"
		case feature == "arm64" || feature == "aarch64":
			j.req.Labels[processorLabel] = "arm64"
		default:
			j.features = append(j.features, feature)
		}
	}
	j.featuresAt = j.at
	return nil
}

// resolveFeatures finds the label that has each feature as its value.
func (j *job) resolveFeatures(ctx context.Context) error {
	for _, feature := range j.features {
		nodes, err := j.daemon.listNodes(ctx)
		if err != nil {
			return err
		}
		found := map[string]bool{}
		for _, n := range nodes {
			for key, value := range n.Labels {
				if value == feature {
					found[key] = true
				}
			}
		}
		what := fmt.Sprintf("%sconstraint %q", j.featuresAt.prefix(), feature)
		switch keys := slices.Sorted(maps.Keys(found)); {
		case len(keys) == 0:
			return errs.E(errs.Invalid, "", what, "no node has a label with this value").WithRemedy("remove the constraint, or see unum nodes for the labels")
		case len(keys) > 1:
			return errs.E(errs.Invalid, "", what, "it is a value of the labels %s; write KEY=%s", strings.Join(keys, " and "), feature)
		case cmp.Or(j.req.Labels[keys[0]], feature) != feature:
			return errs.E(errs.Invalid, "", what, "the job also asks for %s=%s", keys[0], j.req.Labels[keys[0]])
		default:
			j.req.Labels[keys[0]] = feature
		}
	}
	return nil
}
