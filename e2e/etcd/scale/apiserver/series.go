package main

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// The times of one kind of operation, in the order of their ends.
type series struct {
	mutex   sync.Mutex
	samples []sample
}

type sample struct {
	end      time.Time
	duration time.Duration
}

// Records an operation that ends now.
func (s *series) add(start time.Time) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	s.samples = append(s.samples, sample{end: time.Now(), duration: time.Since(start)})
}

func (s *series) endedSince(start time.Time) []sample {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	first, _ := slices.BinarySearchFunc(s.samples, start, func(sample sample, start time.Time) int {
		return sample.end.Compare(start)
	})
	return s.samples[first:]
}

func (s *series) durationsSince(start time.Time) []time.Duration {
	var durations []time.Duration
	for _, sample := range s.endedSince(start) {
		durations = append(durations, sample.duration)
	}
	return durations
}

// Returns the longest time before the end of an operation in which none ended.
func (s *series) longestPauseSince(start time.Time) time.Duration {
	var longestPause time.Duration
	formerEnd := start
	for _, sample := range s.endedSince(start) {
		longestPause = max(longestPause, sample.end.Sub(formerEnd))
		formerEnd = sample.end
	}
	return longestPause
}

// Returns the median, the 99th percentile and the number of samples.
func summary(durations []time.Duration) string {
	if len(durations) == 0 {
		return "no samples"
	}
	sortedDurations := slices.Sorted(slices.Values(durations))
	milliseconds := func(percentile int) float64 { return sortedDurations[len(durations)*percentile/100].Seconds() * 1000 }
	return fmt.Sprintf("%.1f; %.1f ms (%d)", milliseconds(50), milliseconds(99), len(durations))
}
