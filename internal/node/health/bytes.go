package health

import "strconv"

// Bytes is a number of bytes as people read it, to three digits mostly: 531 MiB, 12.3 GiB.
func Bytes(n uint64) string {
	units := []string{" B", " KiB", " MiB", " GiB", " TiB", " PiB", " EiB"}
	v, u := float64(n), 0
	for ; v >= 1023.5 && u < len(units)-1; u++ {
		v /= 1024
	}
	if v >= 999.5 {
		return strconv.FormatFloat(v, 'f', 0, 64) + units[u]
	}
	return strconv.FormatFloat(v, 'g', 3, 64) + units[u]
}
