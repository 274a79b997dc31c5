// Command exemplar prints Kubernetes' exemplar pod as the API server stores it, with the texts that differ between real pods. The
// output is JSON for tests/go/performance, whose module does not depend on Kubernetes.
package main

import (
	"bytes"
	"encoding/json"
	"log"
	"maps"
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime/serializer/protobuf"
	"k8s.io/apimachinery/pkg/util/yaml"
)

type exemplar struct {
	Encoded         []byte
	Namespace, Name string
	// Each list holds the texts that change with every deployment, pod or version of a pod.
	OfDeployment, OfPod, OfVersion []string
	// Times are seconds since 1970.
	Times []int64
}

func main() {
	folder, err := exec.Command("go", "list", "-find", "-f={{.Dir}}", "k8s.io/apiserver/pkg/storage/testing").Output()
	check(err)
	text, err := os.ReadFile(strings.TrimSpace(string(folder)) + "/testdata/exemplar_pod.yaml")
	check(err)
	var pod corev1.Pod
	check(yaml.Unmarshal(text, &pod))

	// The API server stores no resource version: that is the key's revision.
	pod.ResourceVersion = ""
	var encoded bytes.Buffer
	check(protobuf.NewSerializer(nil, nil).Encode(&pod, &encoded))

	e := exemplar{Encoded: encoded.Bytes(), Namespace: pod.Namespace, Name: pod.Name}
	e.addSpec(&pod)
	e.addStatus(&pod)
	check(json.NewEncoder(os.Stdout).Encode(e))
}

func (e *exemplar) addSpec(pod *corev1.Pod) {
	texts := slices.AppendSeq(slices.Collect(maps.Values(pod.Labels)), maps.Values(pod.Annotations))
	texts = append(texts, string(pod.OwnerReferences[0].UID))
	for _, container := range slices.Concat(pod.Spec.InitContainers, pod.Spec.Containers) {
		texts = append(texts, strings.Split(path.Base(container.Image), ":")[0], path.Base(container.Image))
		for _, variable := range container.Env {
			if variable.Value != "" {
				texts = append(texts, variable.Name, variable.Value)
			}
		}
	}
	// Short texts such as "false" are the same everywhere, and a search would find them in other fields.
	e.OfDeployment = slices.DeleteFunc(texts, func(text string) bool { return len(text) < 6 })

	e.OfPod = []string{strings.TrimPrefix(pod.Name, pod.GenerateName), string(pod.UID), pod.Spec.NodeName}
	for _, volume := range pod.Spec.Volumes {
		if suffix, found := strings.CutPrefix(volume.Name, "kube-api-access-"); found {
			e.OfPod = append(e.OfPod, suffix)
		}
	}
	for _, entry := range pod.ManagedFields {
		e.Times = append(e.Times, entry.Time.Unix())
	}
}

func (e *exemplar) addStatus(pod *corev1.Pod) {
	e.OfPod = append(e.OfPod, pod.Status.PodIP, pod.Status.HostIP)
	for _, condition := range pod.Status.Conditions {
		e.Times = append(e.Times, condition.LastTransitionTime.Unix())
	}
	for _, status := range slices.Concat(pod.Status.InitContainerStatuses, pod.Status.ContainerStatuses) {
		if _, digest, found := strings.Cut(status.ImageID, "@sha256:"); found {
			e.OfDeployment = append(e.OfDeployment, digest)
		}
		if _, id, found := strings.Cut(status.ContainerID, "://"); found {
			e.OfVersion = append(e.OfVersion, id)
		}
		if ended := status.State.Terminated; ended != nil {
			e.Times = append(e.Times, ended.StartedAt.Unix(), ended.FinishedAt.Unix())
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
