{{- /*
Only in the upgrade from one broker to a cluster: see scripts/grow.py. It is no hook, because `helm upgrade --wait` runs
those after the pods are ready. The next upgrade removes these objects.
*/}}
{{- $name := include "kbroker.fullname" . }}
{{- $plan := include "kbroker.plan" . | fromYaml }}
{{- if and $plan.grows .Values.rbac.create (not $plan.maintenance) }}
{{- $pods := list }}
{{- range until (int $plan.voters) }}{{ $pods = append $pods (printf "%s-%d" $name .) }}{{ end }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kbroker.metadata" (list . "-grow") | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kbroker.metadata" (list . "-grow") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [get], resourceNames: {{ toJson $pods }}}
  - {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: [{{ first $pods }}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kbroker.metadata" (list . "-grow") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-grow}
subjects: [{kind: ServiceAccount, name: {{ $name }}-grow, namespace: {{ quote .Release.Namespace }}}]
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kbroker.metadata" (list . "-grow") | nindent 2 }}
data: {{- (.Files.Glob "scripts/{grow,kube}.py").AsConfig | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kbroker.metadata" (list . (printf "-grow-%d" .Release.Revision)) | nindent 2 }}
spec:
  backoffLimit: 2
  template:
    metadata:
      {{- include "kbroker.jobMetadata" (list . "grow") | nindent 6 }}
    spec:
      {{- include "kbroker.pod" . | nindent 6 }}
      serviceAccountName: {{ $name }}-grow
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      containers:
        - name: grow
          {{- include "kbroker.container" . | nindent 10 }}
          {{- include "kbroker.script" (prepend $pods "grow") | nindent 10 }}
          env: [{name: POD_NAMESPACE, value: {{ quote .Release.Namespace }}}]
          resources: {{- toYaml .Values.provisioning.resources | nindent 12 }}
          volumeMounts:
            - {name: chart, mountPath: /mnt/chart, readOnly: true}
            - {name: account, mountPath: /mnt/account, readOnly: true}
      volumes:
        - name: chart
          configMap: {name: {{ $name }}-grow}
        {{- include "kbroker.accountVolume" . | nindent 8 }}
{{- end }}
