package rollout

import "time"

// OneOffWait is how long the caller of a one-off container waits for its start.
const OneOffWait = 10 * time.Minute
