package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"time"
)

// One watch of a namespace for the whole run. It never resumes, because a take-over must not end it.
type watcher struct {
	namespace string
	events    history
}

func (w *watcher) open(ctx context.Context, api *api, version int64) (io.ReadCloser, error) {
	query := fmt.Sprintf("?watch=true&resourceVersion=%d&timeoutSeconds=86400", version)
	return api.open(ctx, http.MethodGet, mapsPath(w.namespace)+query, objectMetadata, nil)
}

// Returns why the watch has ended.
func (w *watcher) read(body io.ReadCloser, delays *series) error {
	defer body.Close()
	decoder := json.NewDecoder(body)
	for {
		var event struct {
			Type   string
			Object struct {
				Metadata metadata
				// Of an error.
				Message string
			}
		}
		if err := decoder.Decode(&event); err != nil {
			return fmt.Errorf("a watch of %s has ended: %w", w.namespace, err)
		}
		sentAt, err := time.Parse(time.RFC3339Nano, event.Object.Metadata.Annotations[sentAnnotation])
		if err != nil {
			return fmt.Errorf("a watch of %s has an event that no writer has caused: %+v", w.namespace, event)
		}
		delays.add(sentAt)
		w.events.add(event.Type, event.Object.Metadata)
	}
}
