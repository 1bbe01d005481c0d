package servicestate

// Provides reports whether the replicas of sharer belong in the network namespace of a replica of s. A one-off
// container is in no application.
func (s *Service) Provides(sharer *Service) bool {
	own, its := &s.Current.App, &sharer.Current.App
	return its.NetworkOf == s.Name && s.Owner == sharer.Owner && (own.Name == its.Name || sharer.OneOff != "") &&
		own.NetworkOf == "" && !s.Current.HostNetwork
}
