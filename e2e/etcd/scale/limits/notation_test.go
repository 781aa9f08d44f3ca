package limits

import (
	"fmt"
	"strconv"
	"time"
)

// Writes a row of the table, with numbers and times in the notation of the guide.
func row(pattern string, values ...any) string {
	var texts []any
	for _, value := range values {
		switch value := value.(type) {
		case int:
			texts = append(texts, withCommas(value))
		case time.Duration:
			texts = append(texts, fmt.Sprintf("%g s", value.Seconds()))
		default:
			texts = append(texts, value)
		}
	}
	return "| " + fmt.Sprintf(pattern, texts...) + " |"
}

func withCommas(number int) string {
	if number < 1000 {
		return strconv.Itoa(number)
	}
	return fmt.Sprintf("%s,%03d", withCommas(number/1000), number%1000)
}

func size(bytes float64) string {
	switch {
	case bytes >= 1<<30:
		return fmt.Sprintf("%g GiB", bytes/(1<<30))
	case bytes >= 1<<20:
		return fmt.Sprintf("%g MiB", bytes/(1<<20))
	default:
		return fmt.Sprintf("%g KiB", bytes/(1<<10))
	}
}
