package fusefs

// Void hides the entries that match from the next process. They keep their place until they are dropped.
func (l *Log) Void(match func(entry []byte) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.segs {
		for at := segHead; at < s.end; {
			w := l.m.words(s.i, at)
			n := int(w[entrySize].Load())
			if w[entryDone].Load() != 0 && match(l.m.b[memorySegments+s.i*segmentSize+at:][entryHead:n]) {
				w[entryDone].Store(0)
			}
			at += n
		}
	}
}
