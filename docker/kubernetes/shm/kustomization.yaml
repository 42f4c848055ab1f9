# Stores data in memory: fastest, but lost with the pod. A replacement pod syncs from the others, so acknowledged writes
# are lost only if two of the three pods fail together.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../base]
patches:
  - target: { kind: StatefulSet, name: cairn }
    patch: |
      - op: remove
        path: /spec/volumeClaimTemplates
      - op: add
        path: /spec/template/spec/volumes
        value: [{ name: data, emptyDir: { medium: Memory, sizeLimit: 2Gi } }]
      - op: replace
        path: /spec/template/spec/containers/0/resources
        value: { requests: { cpu: 500m, memory: 2560Mi }, limits: { memory: 3Gi } }
