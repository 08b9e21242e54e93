# docker build -t oarlock -f deploy/Dockerfile . && docker build -t shop --build-arg GIT_SHA=$(git rev-parse HEAD) deploy/shop
FROM oarlock
ARG GIT_SHA
ENV GIT_SHA=$GIT_SHA
COPY shop.py /
WORKDIR /
ENTRYPOINT ["python", "shop.py"]
