package servicestate

import "time"

// AppHealthTimeout is the health timeout of an application's service whose file sets none. Many images install
// themselves or convert their data when they start.
const AppHealthTimeout = 10 * time.Minute

// KeepsUnhealthy reports whether the version's replicas run on although their health check fails, as under Docker.
// The timeout tells, and not a field of its own, so that this also holds for the applications of release 0.4.
func (v *Version) KeepsUnhealthy() bool {
	return v.App.Name != "" && v.HealthTimeout == AppHealthTimeout
}

// StatedHealthTimeout returns the health timeout that the user wrote. A Compose file that states AppHealthTimeout gets a
// second more, for KeepsUnhealthy to tell it from the default. app is the service's application, or "".
func StatedHealthTimeout(app string, recorded time.Duration) time.Duration {
	if app != "" && recorded == AppHealthTimeout+time.Second {
		return AppHealthTimeout
	}
	return recorded
}
