# The operator offers the disks of Kubernetes nodes to storage nodes as PersistentVolumes. A claim of any other namespace
# would get a raw device or a directory of the node. Kept when the release is uninstalled, as those PersistentVolumes are.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: holdfast-local-disks
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: storage.k8s.io/v1, kind: StorageClass}
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [persistentvolumeclaims]}
  matchConditions:
    # A claim that exists can still be changed and deleted.
    - name: sets-class
      expression: >-
        oldObject == null || object.spec.?storageClassName != oldObject.spec.?storageClassName ||
        object.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class'] !=
        oldObject.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class']
  validations:
    - expression: >-
        request.namespace == params.metadata.labels['holdfast.dev/cluster-namespace'] ||
        (params.metadata.name != object.spec.?storageClassName.orValue('') &&
        params.metadata.name != object.metadata.?annotations[?'volume.beta.kubernetes.io/storage-class'].orValue(''))
      message: this StorageClass has the disks of Holdfast's storage nodes; choose a class of the driver csi.holdfast.dev
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: holdfast-local-disks
  labels:
    {{- include "holdfast.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  policyName: holdfast-local-disks
  validationActions: [Deny]
  paramRef:
    parameterNotFoundAction: Allow
    selector:
      matchLabels: {app.kubernetes.io/managed-by: holdfast-operator, app.kubernetes.io/component: disk}
