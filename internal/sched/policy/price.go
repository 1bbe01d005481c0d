package policy

import (
	"cmp"
	"math"
)

// market is what the prices of one decision have in common.
type market struct {
	in    *Inputs
	loads []Load // that are priced
	n, ln float64
	best  float64 // the speed of the fastest CPU
	worth [AgeClasses]float64
	bare  Load // the load where the job runs, without it
}

func open(in *Inputs, loads []Load) market {
	m := market{in: in, loads: loads, n: float64(max(in.Nodes, 2))}
	m.ln = math.Log(m.n)
	if in.Policy == Unum {
		for i := range loads {
			m.best = max(m.best, cmp.Or(loads[i].Speed, 1))
		}
		m.worth = worth(loads)
	}
	return m
}

// price tells add, term by term, what the job costs on the node of m.loads[i].
func (m *market) price(i int, add func(resource string, x float64)) {
	in, l := m.in, &m.loads[i]
	if l.Node == in.At {
		m.bare = *l
		l = &m.bare
		l.remove(&in.Demand)
	}
	job, jobs := cmp.Or(in.Demand.CPUs, nominalCPUs), l.Jobs()
	speed := l.CPUs * cmp.Or(l.Speed, 1)
	full := l.MemTotal > 0 && l.memory()+in.Demand.Memory > l.MemTotal
	switch in.Policy {
	case Random:
		add(Draw, float64(mix(in.Seed^mix(uint64(l.Node)))>>11)/(1<<53))
	case PVM, RoundRobin:
		all := uint64(len(m.loads))
		add(Turns, float64((uint64(i)+all-in.Turn%all)%all))
		if full && in.Policy == RoundRobin {
			add(Memory, float64(all))
		}
	case LeastLoaded:
		add(CPU, (jobs+job)/l.CPUs)
	case LeastLoadedSpeed:
		add(CPU, (jobs+job)/speed)
	case BestFit:
		if jobs+job <= l.CPUs && !full {
			add(Memory, float64(l.free()-min(in.Demand.Memory, l.free()))/float64(max(l.MemTotal, 1)))
		} else {
			add(CPU, 1+(jobs+job)/l.CPUs)
		}
	case Mosix:
		m.mosix(l, (jobs+job)/speed, full, add)
	case DPVM:
		m.marginal(l, &Demand{}, add)
	case EPVM, EMosix:
		m.marginal(l, &in.Demand, add)
	default:
		m.unum(l, job, jobs, add)
	}
}

// mosix prices a place by its load: at first it is home, then wherever that is
// less by more than a threshold. A node without the memory counts as thrashing.
func (m *market) mosix(l *Load, load float64, full bool, add func(string, float64)) {
	if m.in.At == 0 {
		if l.Node != m.in.Home {
			add(Moving, 1)
		}
		return
	}
	add(CPU, load)
	if full {
		add(Memory, (thrash-1)*load)
	}
	if l.Node != m.in.At {
		add(Moving, mosixMargin*load)
	}
}

// marginal prices a place by what the job adds to the cost of the node: the sum of
// n^(used/available) over its resources. The CPU's use is jobs, of which the limit
// says how many there are to be at most; their speed does not count, as in the paper.
// A fraction of a CPU is therefore one slow CPU.
func (m *market) marginal(l *Load, d *Demand, add func(string, float64)) {
	add(CPU, m.cost(l.Jobs(), d.CPUs, nominalCPUs, max(l.CPUs, 1)*m.in.Limit))
	if l.MemTotal > 0 {
		add(Memory, m.memory(l, d))
	}
	m.rest(l, add)
}

// memory is the marginal cost of the job's memory.
func (m *market) memory(l *Load, d *Demand) float64 {
	total := float64(l.MemTotal)
	return m.cost(float64(l.memory()), float64(d.Memory), min(nominalMemory, total*nominalPart), total)
}

// rest is the marginal cost of what is not measured by jobs: disk and network, for
// a job of unknown use, and whatever has a name.
func (m *market) rest(l *Load, add func(string, float64)) {
	if l.DiskTotal > 0 {
		add(Disk, m.cost(float64(min(l.DiskUsed, l.DiskTotal)), 0, nominalDisk, float64(l.DiskTotal)))
	}
	if l.NetMax > 0 {
		add(Network, m.cost(float64(l.NetUsed), 0, nominalNet, float64(l.NetMax)))
	}
	for _, need := range m.in.Demand.Counts {
		if has := count(l, need.Name); has.Total > 0 {
			add(need.Name, m.cost(float64(has.Used), float64(need.Used), 0, float64(has.Total)))
		}
	}
}

// count returns what l has of a named resource.
func count(l *Load, name string) Count {
	for _, c := range l.Counts {
		if c.Name == name {
			return c
		}
	}
	return Count{}
}

// cost is the price of using demand more of a resource of which used is in use:
// n^((used+demand)/available) - n^(used/available). An unknown demand (0) costs
// the slope at used times the nominal one.
func (m *market) cost(used, demand, nominal, available float64) float64 {
	now := 1.0
	if used > 0 {
		now = math.Exp(m.ln * min(used/available, maxUse))
	}
	if demand == 0 {
		return now * m.ln * min(nominal/available, maxUse)
	}
	return now * math.Expm1(m.ln*min(demand/available, maxUse))
}

// unum prices a place in CPUs of the fastest kind: those that the jobs there lose,
// weighed by what a second is worth to them and to this job, and those that it
// lacks itself; then what moving, fetching, reading and talking take of its time.
func (m *market) unum(l *Load, job, jobs float64, add func(string, float64)) {
	d := &m.in.Demand
	speed, room := l.CPUs*cmp.Or(l.Speed, 1), max(l.CPUs, 1)
	before := speed / (room + max(jobs-1, 0)) // what each job there gets
	share := speed / (room + jobs)            // what each would get
	need := d.Memory
	if need == 0 {
		need = uint64(min(nominalMemory, float64(l.MemTotal)*nominalPart))
	}
	lost := jobs * (before - share) * l.Ages.mean(&m.worth) / m.worth[AgeClass(d.Age)]
	add(CPU, job*(lost+ownWeight*(m.best-share)))
	if l.MemTotal > 0 {
		x := spareMemory * m.memory(l, d)
		if l.memory()+need > l.MemTotal || l.MemStall > thrashing { // everybody's share falls to a tenth
			x += job * share * (1 - 1.0/thrash) * (ownWeight + jobs*l.Ages.mean(&m.worth)/m.worth[AgeClass(d.Age)])
		}
		add(Memory, x)
	}
	bytes := uint64(0)
	if m.in.At != 0 && l.Node != m.in.At {
		bytes = d.Memory
		add(Moving, cmp.Or(d.Overhead, freeze)/payback)
	}
	for _, b := range d.Data {
		if b.Node != l.Node {
			bytes += b.Bytes
		}
	}
	if bytes > 0 && l.NetMax > 0 {
		add(Data, l.transfer(bytes)/payback)
	}
	if len(d.Reads) > 0 {
		add(Reads, job*ownWeight*m.best*d.remoteWait(l.Node))
	}
	if talk := d.talking(l); talk > 0 {
		add(Talk, job*m.best*talk)
	}
	m.rest(l, add)
}

// transfer returns the seconds that so many bytes take to or from l's node; 0 if its network is unknown.
func (l *Load) transfer(bytes uint64) float64 {
	if l.NetMax == 0 {
		return 0
	}
	return float64(bytes) / float64(l.NetMax-min(l.NetUsed, l.NetMax/2))
}

// remove makes l what it would be without the job of d.
func (l *Load) remove(d *Demand) {
	l.Runnable = max(l.Jobs()-l.PendingJobs-cmp.Or(d.CPUs, nominalCPUs), 0)
	l.Used = 0
	l.MemUsed -= min(d.Memory, l.MemUsed)
	l.Ages.Add(d.Age, -1)
}
