package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

const (
	wholeObjects = "application/json"
	// kube-apiserver reads the same from the storage for these, and much less time goes into JSON.
	objectMetadata = "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
	listMetadata   = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"
)

// A client of kube-apiserver.
type api struct {
	url    string
	client *http.Client
}

// A ConfigMap or a Namespace.
type object struct {
	Metadata metadata          `json:"metadata"`
	Data     map[string]string `json:"data,omitempty"`
}

type metadata struct {
	Name        string            `json:"name"`
	Namespace   string            `json:"namespace,omitempty"`
	Version     int64             `json:"resourceVersion,string,omitempty"`
	Annotations map[string]string `json:"annotations,omitempty"`
}

type statusError struct {
	code    int
	message string
}

func (e statusError) Error() string {
	return fmt.Sprintf("status %d: %.500s", e.code, e.message)
}

// The request and the result may be nil.
func (a *api) call(ctx context.Context, method, path string, request, result *object) error {
	body, err := a.open(ctx, method, path, wholeObjects, request)
	if err != nil {
		return err
	}
	defer body.Close()
	if result == nil {
		return nil
	}
	return json.NewDecoder(body).Decode(result)
}

func (a *api) open(ctx context.Context, method, path, accept string, content *object) (io.ReadCloser, error) {
	var body bytes.Buffer
	if content != nil {
		if err := json.NewEncoder(&body).Encode(content); err != nil {
			return nil, err
		}
	}
	request, err := http.NewRequestWithContext(ctx, method, a.url+path, &body)
	if err != nil {
		return nil, err
	}
	request.Header.Set("Accept", accept)
	request.Header.Set("Content-Type", wholeObjects)
	response, err := a.client.Do(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= http.StatusMultipleChoices {
		defer response.Body.Close()
		message, _ := io.ReadAll(response.Body)
		return nil, fmt.Errorf("%s %s: %w", method, path, statusError{code: response.StatusCode, message: string(message)})
	}
	return response.Body, nil
}

// Returns how many ConfigMaps kube-apiserver has read from the storage for lists.
func (a *api) fetchedCount(ctx context.Context) (int, error) {
	const metric = "apiserver_storage_list_fetched_objects_total"
	body, err := a.open(ctx, http.MethodGet, "/metrics", "text/plain", nil)
	if err != nil {
		return 0, err
	}
	defer body.Close()
	lines := bufio.NewScanner(body)
	for lines.Scan() {
		series, value, _ := strings.Cut(lines.Text(), " ")
		if strings.HasPrefix(series, metric) && strings.Contains(series, `resource="configmaps"`) {
			count, err := strconv.ParseFloat(value, 64)
			return int(count), err
		}
	}
	return 0, errors.Join(lines.Err(), errors.New("kube-apiserver must have the metric "+metric))
}

// Zero for an error that is no answer of the server.
func statusOf(err error) int {
	status, _ := errors.AsType[statusError](err)
	return status.code
}

func mapsPath(namespace string) string {
	return "/api/v1/namespaces/" + namespace + "/configmaps"
}
