# docker build -t oarlock -f deploy/Dockerfile .
# By default, the image runs the server on the container's own loopback address, so nothing outside can reach it.
# To open it, without authentication, to whoever can reach the container, give these arguments:
#   serve --data-dir /data --listen-client-urls http://0.0.0.0:2379 --host-whitelist 127.0.0.1,localhost
# For a ready member, mount its file, and give these:
#   replica serve --config /run/secrets/member.toml --data-dir /data --monitor http://0.0.0.0:7201
FROM python:3.15-slim AS build
COPY pyproject.toml README.md LICENSE /source/
COPY src /source/src
RUN python -m venv /opt/oarlock && /opt/oarlock/bin/pip install --no-cache-dir '/source[etcd]'

FROM python:3.15-slim
COPY --from=build /opt/oarlock /opt/oarlock
RUN useradd --system --uid 999 oarlock && install --directory --owner oarlock /data
USER oarlock
VOLUME /data
EXPOSE 2379 2380 7001 7101 7201
ENV PATH=/opt/oarlock/bin:$PATH
ENTRYPOINT ["oarlock"]
CMD ["serve", "--data-dir", "/data"]
