package health

// Check adds a feature's conditions to a report. It runs for every status and every scrape of the metrics, so it must not
// block or ask another node.
type Check func(Report)

// Report is the list of conditions while it is being made.
type Report struct{ d *decision }

// Add adds a condition, with the remedy that the table has for its code.
func (r Report) Add(code Code, subject, format string, args ...any) {
	r.d.say(code, subject, "", format, args...)
}

// AddWithRemedy is Add with a more specific remedy.
func (r Report) AddWithRemedy(code Code, subject, remedy, format string, args ...any) {
	r.d.say(code, subject, remedy, format, args...)
}

// Node returns how people know this node.
func (r Report) Node() string { return r.d.here() }
