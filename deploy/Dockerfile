# Built by `scripts/package.sh image`, which supplies the programs, the licences of what they link, and the empty directories in volume/.
# flotilla has the public root certificates in it. Only the Helm chart runs flotilla-controller.
FROM scratch
COPY flotilla flotilla-controller LICENSE /
COPY licenses /licenses
COPY --chown=65532:65532 volume /
USER 65532:65532
ENV PATH=/ FLOTILLA_DATA=/data FLOTILLA_LISTEN=0.0.0.0:7400
VOLUME /data
EXPOSE 7400/udp 7480/tcp 2379/tcp
# The check sees the container's environment and not its flags. Set the HTTP side by FLOTILLA_* variables or FLOTILLA_CONFIG.
HEALTHCHECK --interval=10s --timeout=5s --start-period=1m CMD ["flotilla", "health"]
ENTRYPOINT ["flotilla"]
CMD ["serve"]
