package health

// DegradedService is a service or a virtual machine that lacks replicas.
type DegradedService struct {
	Name          string
	VM            bool
	Ready, Wanted int
}

func (d *decision) services(degraded []DegradedService) {
	for _, s := range degraded {
		if s.VM {
			d.say(ServiceDegraded, "service "+s.Name, "unum vm list", "virtual machine %s should run, but does not", s.Name)
		} else {
			d.say(ServiceDegraded, "service "+s.Name, "unum service list "+s.Name, "service %s has %d of %d replicas", s.Name, s.Ready, s.Wanted)
		}
	}
}
