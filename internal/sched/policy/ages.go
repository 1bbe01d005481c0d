package policy

import (
	"math"
	"math/bits"
)

// AgeClasses is the number of classes of Ages: the last one begins at nine hours of CPU time.
const AgeClasses = 16

// Ages counts jobs by the CPU seconds that they have used: below 2, below 4 and
// so on.
type Ages [AgeClasses]uint16

// AgeClass returns the class of a job that has used so many CPU seconds.
func AgeClass(seconds float64) int {
	return min(max(bits.Len64(uint64(max(min(seconds, 1e9), 0)))-1, 0), AgeClasses-1)
}

// Add counts n more jobs that have used so many CPU seconds, or fewer if n is negative.
func (a *Ages) Add(seconds float64, n int) {
	c := &a[AgeClass(seconds)]
	*c = uint16(min(max(int(*c)+n, 0), math.MaxUint16))
}

// most is the part of all jobs that live beyond their youth.
const most = 0.9

// worth returns what a CPU second is worth to a job, by its age class. Of the jobs
// that have used t seconds half use 2t: the older one is, the longer it takes to
// its end and the less a second matters to its slowdown, so that the worth falls
// with the square of the age. During youth, which lasts as long as nine jobs of ten
// were seen to live (the estimate of Kaplan and Meier), all are worth 1.
func worth(loads []Load) (w [AgeClasses]float64) {
	var ended, running [AgeClasses + 1]float64 // in this class and the later ones
	for i := range loads {
		for c := range AgeClasses {
			ended[c] += float64(loads[i].Ended[c])
			running[c] += float64(loads[i].Ages[c])
		}
	}
	for c := AgeClasses - 1; c >= 0; c-- {
		ended[c] += ended[c+1]
		running[c] += running[c+1]
	}
	youth, alive := 0, 1.0
	for ; youth < AgeClasses-1; youth++ {
		reached := ended[youth] + running[youth+1]
		if reached == 0 {
			break
		}
		if alive *= 1 - (ended[youth]-ended[youth+1])/reached; alive < most {
			break
		}
	}
	for c := range w {
		w[c] = math.Ldexp(1, -2*max(c-youth, 0))
	}
	return w
}

// mean returns the mean worth of a CPU second to the jobs of a; 1 if none is known.
func (a *Ages) mean(w *[AgeClasses]float64) float64 {
	sum, n := 0.0, 0.0
	for c, k := range a {
		if k != 0 {
			n += float64(k)
			sum += float64(k) * w[c]
		}
	}
	if n == 0 {
		return 1
	}
	return sum / n
}
