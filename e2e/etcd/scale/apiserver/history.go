package main

import (
	"cmp"
	"slices"
	"sync"
)

const (
	added    = "ADDED"
	modified = "MODIFIED"
)

// A write, or its event.
type change struct {
	kind    string
	name    string
	version int64
}

// The changes of one namespace, as the writers or one watcher saw them.
type history struct {
	mutex   sync.Mutex
	changes []change
}

func (h *history) add(kind string, item metadata) {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	h.changes = append(h.changes, change{kind: kind, name: item.Name, version: item.Version})
}

func (h *history) byArrival() []change {
	h.mutex.Lock()
	defer h.mutex.Unlock()
	return slices.Clone(h.changes)
}

func (h *history) byVersion() []change {
	changes := h.byArrival()
	slices.SortFunc(changes, func(one, other change) int { return cmp.Compare(one.version, other.version) })
	return changes
}
